# A web site with HTTPS, an API on servers of its own, and an admin area for the office alone.
apiVersion: kubevip/v1
elections:
  raft:
    members:
    - {name: n1, address: 192.168.0.70}
    - {name: n2, address: 192.168.0.71}
    - {name: n3, address: 192.168.0.72}
virtualIPs:
- {name: web, address: 192.168.0.75}
loadBalancers:
- name: redirect
  type: http
  port: 80
  bindTo: [web]
  http: {redirectToHttps: true}
- name: site
  type: http
  port: 443
  bindTo: [web]
  backends:
  - {address: 192.168.0.81, port: 8080}
  - {address: 192.168.0.82, port: 8080}
  - {address: 192.168.0.83, port: 9000}
  healthCheck: {type: http, host: www.example.org, path: /healthz, expect: ok}
  http:
    tls: {certificates: [{certFile: /etc/kubevip/www.example.org.pem}]}
    routes:
    - {path: /api, backends: ["192.168.0.83:9000"], replacePrefix: /}
    - {path: /admin, sourceRanges: [192.168.7.0/24]}
    requestHeaders: {set: {X-Forwarded-Port: 443}}
    responseHeaders:
      set: {Strict-Transport-Security: max-age=31536000}
      remove: [Server]
