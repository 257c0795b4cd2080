# An image with `totora serve` and `totora node`. Build it in a clone: docker build -f deploy/Dockerfile -t totora .
# A site needs only the package in its own image (docs/guide/discovery.md).
# Start `totora run` with docker run --stop-timeout 90: the default of 10 s is shorter than --grace.
FROM python:3.13-slim AS build
COPY . /source
RUN pip install --no-cache-dir --prefix=/install "/source[cli,http,speed]"

FROM python:3.13-slim
COPY --from=build /install /usr/local
RUN useradd --system --uid 1000 totora && install --directory --owner=totora /data
USER totora
VOLUME /data
EXPOSE 7000 8080
HEALTHCHECK --interval=10s --start-period=60s CMD ["totora", "health", "127.0.0.1:8080"]
ENTRYPOINT ["totora"]
