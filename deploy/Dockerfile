# An image with `totora serve` and `totora node`. Build it in a clone: docker build -f deploy/Dockerfile -t totora .
# A site needs only the package in its own image (docs/guide/docker.md).
# Start `totora run` with docker run --stop-timeout 90: the default of 10 s is shorter than --grace.
FROM python:3.15-slim AS build
COPY . /source
RUN pip install --no-cache-dir --prefix=/install "/source[cli,http,speed]"

FROM python:3.15-slim
RUN apt-get update && apt-get install -y --no-install-recommends tini && rm -rf /var/lib/apt/lists/*
COPY --from=build /install /usr/local
# A new volume gets the mode of this folder, so any UID can create its data directory there, such as /data/raft.
RUN useradd --system --uid 1000 totora && install --directory --owner=totora --mode=1777 /data
# Kubernetes can check runAsNonRoot only for a number.
USER 1000
# A restore and large queries need temporary files, also with --read-only.
VOLUME /data /tmp
EXPOSE 7000 8080
HEALTHCHECK --interval=10s --start-period=60s CMD ["totora", "health", "127.0.0.1:8080"]
# As process 1, Python would lose a SIGTERM while it starts. tini also removes the zombies that docker exec leaves.
# With -s, it does so below docker run --init too.
ENTRYPOINT ["tini", "-s", "--", "totora"]
