# A site whose certificate comes from certbot; see docs/how-to/serve/http.md. Only port 80 leads to certbot.
apiVersion: kubevip/v1
elections:
  single: {}
virtualIPs:
- {name: web, address: 192.168.0.75}
loadBalancers:
- name: plain
  type: http
  port: 80
  bindTo: [web]
  backends:
  - {address: 127.0.0.1, port: 8402, check: false} # certbot listens only while it renews
  http:
    redirectToHttps: true
    routes:
    - {path: /.well-known/acme-challenge, backends: ["127.0.0.1:8402"], redirectToHttps: false}
- name: site
  type: http
  port: 443
  bindTo: [web]
  http:
    tls:
      certificates:
      - certFile: /etc/letsencrypt/live/shop.example.org/fullchain.pem
        keyFile: /etc/letsencrypt/live/shop.example.org/privkey.pem
    routes:
    - {host: shop.example.org, backends: ["192.168.0.81:8080", "192.168.0.82:8080"]}
