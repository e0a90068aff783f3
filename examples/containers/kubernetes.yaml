# Three nodes that run the tutorial's agent. See docs/operating/containers.md.
apiVersion: v1
kind: Service
metadata:
  name: support
spec:
  # The name resolves to every pod. Pods must find each other before they can become ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: support
  ports:
    - name: mesh
      port: 4150
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: support
spec:
  serviceName: support
  replicas: 3
  # The first pod is not ready until the others are running. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: support
  template:
    metadata:
      labels:
        app: support
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # --stop-timeout, plus 20 seconds.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: support
      containers:
        - name: node
          image: support:1
          command:
            - zenmesh
            - up
            - --pools=/app/pools.toml
            - --secret-file=/run/secrets/support/fleet.secret
            - --expect=3
            - --autopilot
            - --shared
            - --bootstrap=support
            - --no-mdns
            - --metrics=0.0.0.0:9150
            # Longer than the timeout of the agent's refund step.
            - --stop-timeout=40s
          env:
            - name: SERVICES
              value: services:8000
          ports:
            - name: mesh
              containerPort: 4150
            - name: metrics
              containerPort: 9150
          startupProbe:
            httpGet:
              path: /metrics
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          # Liveness must not depend on the other pods, because a restart cannot bring them back.
          livenessProbe:
            httpGet:
              path: /metrics
              port: metrics
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz/pools
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: home
              mountPath: /data
            - name: secrets
              mountPath: /run/secrets/support
              readOnly: true
      volumes:
        - name: secrets
          secret:
            secretName: support
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: home
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: support
spec:
  # Two of the three voters must be running.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: support
