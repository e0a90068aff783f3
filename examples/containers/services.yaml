# The tutorial's stand-in for the model and the payment provider. A real deployment does not need it.
apiVersion: v1
kind: Service
metadata:
  name: services
spec:
  selector:
    app: services
  ports:
    - port: 8000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: services
spec:
  selector:
    matchLabels:
      app: services
  template:
    metadata:
      labels:
        app: services
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: services
          image: support:1
          command: [uvicorn, "services:app", --host=0.0.0.0]
          readinessProbe:
            httpGet:
              path: /openapi.json
              port: 8000
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
