# A gossipd node in a container. See docs/DEPLOYMENT.md for usage; compose.yaml runs a five-node cluster.

# Users keep secrets in their clone. This stage selects the project's own files, so that no layer of the image has others.
FROM python:3.15-slim AS project
COPY . /clone
RUN ["python", "-I", "/clone/gossip/common/util/manifest.py", "/project"]

FROM python:3.15-slim

WORKDIR /opt/gossipd
COPY requirements/node.txt ./requirements/
COPY requirements/dns.txt ./requirements/
RUN ["pip", "install", "--no-cache-dir", "--disable-pip-version-check", "-r", "requirements/node.txt", "-r", "requirements/dns.txt"]
COPY --from=project /project ./
RUN ["python", "-m", "compileall", "-q", "gossip"]
# A fixed UID, so that volume ownership is predictable on the host.
RUN ["useradd", "--uid", "10001", "--home-dir", "/data", "--create-home", "gossipd"]
USER 10001
VOLUME /data

# The node reads the cluster secret from the Docker secret `cluster.secret`, if it exists.
ENV CREDENTIALS_DIRECTORY=/run/secrets
# The gossip port, and the metrics and health port (loopback only; if you change http.listen, change HEALTHZ too).
EXPOSE 5001 5101
ENV HEALTHZ=http://127.0.0.1:5101/healthz
STOPSIGNAL SIGTERM
# Bypass any HTTP proxy that Docker configures for the container.
HEALTHCHECK --interval=15s --timeout=3s --start-period=15s --retries=3 CMD ["python", "-c", "import os; from urllib.request import ProxyHandler, build_opener; build_opener(ProxyHandler({})).open(os.environ['HEALTHZ'], timeout=2)"]

# ENTRYPOINT has the fixed arguments. Arguments to `docker run IMAGE …` replace CMD.
ENTRYPOINT ["python", "gossipd.py", "--no-shell", "--set", "node.data_dir=/data", "--set", "http.listen=:5101"]
CMD ["--listen", "127.0.0.1:5001"]
