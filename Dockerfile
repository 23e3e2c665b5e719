# The list has its own stage, so that other changes to pyproject.toml do not install the dependencies again.
FROM python:3.15 AS requirements
COPY pyproject.toml ./
RUN python -c 'import tomllib; \
project = tomllib.load(open("pyproject.toml", "rb"))["project"]; \
extras = project["optional-dependencies"]; \
print(*project["dependencies"], *extras["backup"], *extras["tracing"], sep="\n")' >/requirements.txt

FROM python:3.15 AS dependencies
COPY --from=requirements /requirements.txt /
COPY pins.txt /
ENV PIP_CONSTRAINT=/pins.txt PIP_BUILD_CONSTRAINT=/pins.txt
RUN python -m venv --without-pip /opt/etcdpy \
    && pip --python /opt/etcdpy/bin/python install --no-cache-dir --requirement /requirements.txt
# `--build-arg ETCDPY_PURE=1` skips the compilation, which takes minutes. The members are then slower.
ARG ETCDPY_PURE
# uvloop has 12 MB of debug symbols. `strip` comes with the compiler, which a pure build does not need.
RUN [ "${ETCDPY_PURE:-0}" != 0 ] \
    || { strip --strip-unneeded /opt/etcdpy/lib/python3*/site-packages/uvloop/*.so && /opt/etcdpy/bin/python -c 'import uvloop'; }

# This stage has the compiler for the modules that mypyc translates to C.
FROM dependencies AS build
WORKDIR /src
COPY pyproject.toml setup.py README.md LICENSE ./
COPY etcdpy ./etcdpy
ARG ETCDPY_PURE
RUN ETCDPY_PURE=${ETCDPY_PURE:-0} pip --python /opt/etcdpy/bin/python install --no-cache-dir --no-deps --root /package . \
    && find /package -name '*.so' -exec strip --strip-unneeded {} +

FROM python:3.15-slim
LABEL org.opencontainers.image.title="etcdpy" \
      org.opencontainers.image.description="An etcd-compatible Raft key-value server in Python" \
      org.opencontainers.image.version="0.12.0" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.base.name="docker.io/library/python:3.15-slim"
# The base image has no bytecode of the standard library. With a read-only root, each command would compile it again.
RUN python -m compileall -q -x '/(site-packages|idlelib|tkinter|turtledemo|pydoc_data|test)/' \
    "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
# Two layers, so that a change to etcdpy neither rebuilds nor transfers its dependencies.
COPY --from=dependencies /opt/etcdpy /opt/etcdpy
COPY --from=build /package/opt/etcdpy /opt/etcdpy
# Every user may write to the volume, for `docker run --user`.
RUN /opt/etcdpy/bin/etcdpyutl link /usr/local/bin \
    && ln -s /opt/etcdpy/bin/etcdpy* /usr/local/bin \
    && install -d -m 1777 /var/lib/etcd
EXPOSE 2379 2380
VOLUME /var/lib/etcd
WORKDIR /var/lib/etcd
# `python -m` and `python -c` would import modules from the data volume, and Compose starts them as root.
ENV PYTHONSAFEPATH=1
# Healthy means that the member serves clients and reaches a quorum, also during an alarm, whose remedy may be a restart.
# Bash asks because it starts in milliseconds.
# A member that joins is healthy when it votes; the start period is its time to receive the data.
# With TLS or another client port, set ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2381, and the check asks there.
HEALTHCHECK --interval=5s --timeout=5s --start-period=2m CMD ["bash", "-c", \
    "[[ $ETCD_LISTEN_METRICS_URLS =~ http://(127.0.0.1|0.0.0.0):([0-9]+) ]]; \
    exec 3<>/dev/tcp/127.0.0.1/${BASH_REMATCH[2]:-2379} || exec 3<>/dev/tcp/127.0.0.1/2379 && \
    printf 'GET /readyz?rollout&exclude=data_corruption HTTP/1.0\\r\\n\\r\\n' >&3 && timeout 4 grep -qx ok <&3"]
ENTRYPOINT ["/opt/etcdpy/bin/python", "-m", "etcdpy.commands.container"]
