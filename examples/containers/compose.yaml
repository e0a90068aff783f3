# Three nodes that run the tutorial's agent on one machine. See docs/operating/containers.md.
name: support

x-container: &container
  image: support:${TAG:-1}
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

# Mount the directory. A Compose secret is a single file, so the nodes would not see it being rotated.
x-secrets: &secrets ./secrets/support:/run/secrets/support:ro

x-node: &node
  <<: *container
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
    - --stop-timeout=40s
  environment:
    SERVICES: services:8000
  networks:
    default:
      # The name resolves to all three nodes.
      aliases: [support]
  # --stop-timeout, plus 20 seconds.
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, python3, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:9150/readyz/pools')"]
    interval: 5s
    start_period: 2m

services:
  support-0:
    <<: *node
    hostname: support-0
    volumes: ["home-0:/data", *secrets]
  support-1:
    <<: *node
    hostname: support-1
    volumes: ["home-1:/data", *secrets]
  support-2:
    <<: *node
    hostname: support-2
    volumes: ["home-2:/data", *secrets]
  # The tutorial's stand-in for the model and the payment provider.
  services:
    <<: *container
    command: [uvicorn, "services:app", --host=0.0.0.0]

volumes:
  home-0:
  home-1:
  home-2:
