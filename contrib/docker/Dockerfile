# A node in a container:  docker build -f contrib/docker/Dockerfile -t bflnode .
# With extras add:        --build-arg EXTRAS=dicom,stats
# Without a GPU add:      --build-arg TORCH_INDEX=URL    (of PyTorch's builds for CPUs; see docs/how-to/installation.md)
# Without torch add:      --build-arg VALIDATOR_ONLY=1
# For the extra ray add:  --build-arg PYTHON_VERSION=3.14
ARG PYTHON_VERSION=3.15
# Any Debian 12 image with `python` 3.14 or later, its venv module and its headers.
ARG BASE_IMAGE=python:${PYTHON_VERSION}-slim-bookworm
FROM ${BASE_IMAGE} AS build
# fastecdsa is compiled against Debian's GMP, and plyvel against its LevelDB.
RUN apt-get update \
 && apt-get install -y --no-install-recommends build-essential libgmp-dev libleveldb-dev
RUN python -m venv /opt/bflnode
ENV PATH=/opt/bflnode/bin:$PATH PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /source
# Slow steps come first, so that later builds reuse their cached layers.
COPY constraints.txt .
COPY contrib/coincurve contrib/coincurve
ARG TORCH_INDEX=
RUN test -z "$TORCH_INDEX" \
 || pip install --index-url "$TORCH_INDEX" $(grep -E '^(torch|torchvision)==' constraints.txt)
COPY pyproject.toml requirements-validator.txt ./
COPY contrib/list_requirements.py contrib/
ARG VALIDATOR_ONLY=
ARG EXTRAS=
RUN python contrib/list_requirements.py --extras "$EXTRAS" ${VALIDATOR_ONLY:+--validator-only} > /tmp/requirements.txt \
 && pip install -c constraints.txt -r /tmp/requirements.txt
COPY . .
RUN pip install --no-deps .

FROM ${BASE_IMAGE}
# `--user` may name any user: all can enter /home/node, and a new volume is writable for group 0, which such a user gets.
# bubblewrap is the recipe sandbox; docs/how-to/deployment.md#containers has the options that let it start.
RUN apt-get update \
 && apt-get install -y --no-install-recommends bubblewrap libgmp10 libleveldb1d \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 1000 --home-dir /home/node --create-home node \
 && chmod 755 /home/node \
 && install -d -o node -g 0 -m 770 /home/node/bflnode
COPY --from=build /opt/bflnode /opt/bflnode
# All state is in the volume: the home, the installed encoders, the embedding cache and the caches of libraries.
ENV PATH=/opt/bflnode/bin:$PATH PYTHONDONTWRITEBYTECODE=1 \
    BFLNODE_HOME=/home/node/bflnode \
    BFLNODE_ENCODERS=/home/node/bflnode/encoders \
    BFLNODE_EMBEDDINGS=/home/node/bflnode/cache/embeddings \
    XDG_CACHE_HOME=/home/node/bflnode/cache
# Kubernetes can verify `runAsNonRoot` only for a numeric user.
USER 1000
VOLUME /home/node/bflnode
EXPOSE 26656
# A node that responds counts as healthy: exit code 5 reports a problem that a restart would not fix.
HEALTHCHECK --interval=60s --timeout=15s --start-period=120s CMD bflnode health || [ $? -eq 5 ] || exit 1
ENTRYPOINT ["bflnode"]
CMD ["start"]
