# The image of kubevip, for `kubevip manifest`. `make image` builds it as kubevip:VERSION
# For all platforms, with qemu-user-static:
#   podman build --platform linux/amd64,linux/arm64,linux/arm/v7 --manifest kubevip:VERSION .
#
# Runs as root: Kubernetes gives a container's capabilities to root alone. It needs no others than NET_ADMIN, NET_RAW and
# NET_BIND_SERVICE, and a root file system that cannot be written; what it keeps is in /var/lib/kubevip.

ARG BASE=docker.io/library/python:3.15-slim

# kubevip's own wheels are the same for every platform, so they are built once, without emulation.
FROM --platform=$BUILDPLATFORM ${BASE} AS wheels
WORKDIR /src
COPY constraints.txt ./
RUN python -m venv /opt/builder && /opt/builder/bin/pip install --quiet --constraint constraints.txt hatchling
COPY pyproject.toml README.md CHANGELOG.md LICENSE ./
COPY core core
COPY daemon daemon
COPY testkit testkit
COPY libs libs
COPY plugins plugins
COPY tools tools
ARG KUBEVIP_COMMIT
RUN /opt/builder/bin/python tools/distributions.py /opt/dist wheel
# The versions that were tested; and these very wheels, whatever an index has under their names.
RUN { cat constraints.txt; for wheel in /opt/dist/*.whl; do echo "$(basename "$wheel" | cut -d- -f1) @ file://$wheel"; done; } > /opt/dist/constraints.txt

FROM ${BASE} AS build
# 32-bit ARM alone has no wheels of cffi and PyYAML, so they are compiled there.
RUN [ "$(getconf LONG_BIT)" = 64 ] || { apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev libffi-dev; }
RUN python -m venv /opt/kubevip
WORKDIR /src
COPY constraints.txt ./
# An old pip finds no extras of a wheel that a constraint names.
RUN /opt/kubevip/bin/python -m pip install --quiet --constraint constraints.txt pip
COPY --from=wheels /opt/dist /opt/dist
RUN /opt/kubevip/bin/python -m pip install --quiet --no-compile --constraint /opt/dist/constraints.txt 'kubevip[raft,keys,arp,bgp,cloud,aws,tcp,http,nft,k8s,apiserver,cloud-provider,dhcp,etcd,vrrp,import,starboard,manager,firewall,checks,exec,webhook,acme,metrics,web,cluster]'
RUN /opt/kubevip/bin/python -m pip uninstall --quiet --yes pip
# Of the package kubernetes only the reader of kubeconfigs is used; its asynchronous client is 68 MB.
RUN rm -r /opt/kubevip/lib/python3*/site-packages/kubernetes/aio
RUN /opt/kubevip/bin/python -m compileall -q /opt/kubevip/lib

FROM ${BASE}
COPY --from=build /opt/kubevip /opt/kubevip
# Installers call kube-vip by this path.
RUN ln -s /opt/kubevip/bin/kubevip /kube-vip
ENV PATH=/opt/kubevip/bin:/usr/local/bin:/usr/bin:/bin PYTHONDONTWRITEBYTECODE=1
LABEL org.opencontainers.image.title="kubevip" org.opencontainers.image.licenses="MIT"
USER 0
STOPSIGNAL SIGTERM
ENTRYPOINT ["kubevip"]
CMD ["run"]
