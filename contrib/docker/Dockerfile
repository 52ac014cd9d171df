# A node in a container:  docker build -f contrib/docker/Dockerfile -t bflnode .
# Without a GPU add:      --build-arg TORCH_INDEX=URL    (of PyTorch's builds for CPUs; see docs/how-to/installation.md)
# Without torch add:      --build-arg VALIDATOR_ONLY=1
ARG PYTHON_VERSION=3.12
FROM python:${PYTHON_VERSION}-slim-bookworm AS build
# plyvel has no wheel for ARM or Python 3.13, where it is compiled against Debian's LevelDB.
RUN apt-get update \
 && apt-get install -y --no-install-recommends build-essential libgmp-dev libleveldb-dev
RUN python -m venv /opt/bflnode
ENV PATH=/opt/bflnode/bin:$PATH PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /source
# Slow steps come first, so that later builds reuse their cached layers.
COPY constraints.txt .
ARG TORCH_INDEX=
RUN test -z "$TORCH_INDEX" \
 || pip install --index-url "$TORCH_INDEX" $(grep -E '^(torch|torchvision)==' constraints.txt)
COPY . .
ARG VALIDATOR_ONLY=
RUN if [ -n "$VALIDATOR_ONLY" ]; \
    then pip install -c constraints.txt -r requirements-validator.txt && pip install --no-deps .; \
    else pip install -c constraints.txt .; fi

FROM python:${PYTHON_VERSION}-slim-bookworm
# Any user may enter /home/node: `--user` runs the node as the owner of the mounted home.
RUN apt-get update \
 && apt-get install -y --no-install-recommends libgmp10 libleveldb1d \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 1000 --home-dir /home/node --create-home node \
 && chmod 755 /home/node \
 && install -d -o node -g node /home/node/bflnode
COPY --from=build /opt/bflnode /opt/bflnode
ENV PATH=/opt/bflnode/bin:$PATH BFLNODE_HOME=/home/node/bflnode PYTHONDONTWRITEBYTECODE=1
USER node
VOLUME /home/node/bflnode
EXPOSE 26656
# A node that responds counts as healthy: exit code 5 reports a problem that a restart would not fix.
HEALTHCHECK --interval=60s --timeout=15s --start-period=120s CMD bflnode health || [ $? -eq 5 ] || exit 1
ENTRYPOINT ["bflnode"]
CMD ["start"]
