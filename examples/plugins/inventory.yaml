apiVersion: kubevip/v1
elections:
  single: {}
groups:
  sites: {}
sources:
  inventory: {file: /etc/sites.json, group: sites}
