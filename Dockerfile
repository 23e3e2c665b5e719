# Newer Pythons are slower for a member (benchmarks/README.md).
# The build stage has the compiler for the modules that mypyc translates to C.
FROM python:3.11 AS build
WORKDIR /src
COPY pyproject.toml setup.py README.md LICENSE ./
COPY etcdpy ./etcdpy
RUN python -m venv /opt/etcdpy \
    && ETCDPY_PURE=${ETCDPY_PURE:-0} /opt/etcdpy/bin/pip install --no-cache-dir '.[backup,tracing]' \
    && /opt/etcdpy/bin/pip uninstall --yes setuptools pip

FROM python:3.11-slim
COPY --from=build /opt/etcdpy /opt/etcdpy
# Every user may write to the volume, for `docker run --user`.
RUN /opt/etcdpy/bin/etcdpyutl link /usr/local/bin \
    && ln -s /opt/etcdpy/bin/etcdpy* /usr/local/bin \
    && install -d -m 1777 /var/lib/etcd
EXPOSE 2379 2380
VOLUME /var/lib/etcd
WORKDIR /var/lib/etcd
# Healthy means that the member has a leader and reaches a quorum. Bash asks because it starts in milliseconds.
# A member that joins is healthy when it votes; the start period is its time to receive the data.
# With TLS, replace it: docker run --health-cmd 'etcdctl endpoint health', with the variables ETCDCTL_*.
HEALTHCHECK --interval=5s --timeout=5s --start-period=2m CMD ["bash", "-c", \
    "exec 3<>/dev/tcp/127.0.0.1/2379 && printf 'GET /health HTTP/1.0\\r\\n\\r\\n' >&3 && grep -q '\"health\":\"true\"' <&3"]
ENTRYPOINT ["/opt/etcdpy/bin/python", "-m", "etcdpy.commands.container"]
