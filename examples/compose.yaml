# kubevip in a container, with the configuration and the keys of the machine's /etc/kubevip.
services:
  kubevip:
    image: ${KUBEVIP_IMAGE:?name the image}
    network_mode: host
    cap_drop: [ALL]
    cap_add: [NET_ADMIN, NET_RAW, NET_BIND_SERVICE]
    security_opt: ["no-new-privileges:true"]
    read_only: true
    volumes:
    - /etc/kubevip:/etc/kubevip:ro
    - state:/var/lib/kubevip
    restart: unless-stopped
    stop_grace_period: 15s
volumes:
  state:
