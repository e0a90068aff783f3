# An image of the tutorial's agent. See docs/operating/containers.md.
# Any base image with Python 3.11 to 3.14 and its venv module works.
ARG BASE=python:3.13-slim
FROM $BASE

# `make wheels` builds zenmesh's wheels. Compose copies the owner of /data to each new volume.
COPY requirements.txt wheels/*.whl /wheels/
RUN python3 -m venv /opt/venv \
    && /opt/venv/bin/pip install --no-cache-dir /wheels/*.whl --requirement /wheels/requirements.txt \
    && install --directory --owner=10001 --group=10001 --mode=700 /data

# The user has no passwd entry, so libraries that call getpass.getuser() need $USER.
ENV PATH=/opt/venv/bin:$PATH ZENMESH_HOME=/data USER=zenmesh
USER 10001:10001
WORKDIR /app

# The code comes last, so that editing it does not reinstall the libraries.
COPY --chown=10001:10001 pools.toml *.py ./
