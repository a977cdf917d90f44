# Two web servers of my own, one address. The address is on a machine whose nginx runs and answers.
# The same file on all three machines; the third is small, and only votes.
#
#   pip install 'kubevip[raft,keys,arp,checks]'
apiVersion: kubevip/v1
elections:
  raft:
    members:
    - {name: web1, address: 192.168.0.70}
    - {name: web2, address: 192.168.0.71}
    - {name: pi, address: 192.168.0.72, witness: true}
groups:
  web:
    healthCheck:
    - {type: process, name: nginx}            # notices at once that nginx has ended
    - {type: http, port: 80, interval: 1s}    # notices after three failures that it hangs
virtualIPs:
- {name: web, address: 192.168.0.75}
