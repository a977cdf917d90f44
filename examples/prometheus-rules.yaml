# Alert rules for Prometheus. Scrape every node; `promtool check rules prometheus-rules.yaml` reads this file.
groups:
  - name: kubevip
    rules:
      - alert: KubevipAddressWithoutHolder
        expr: max by (job, address) (kubevip_vip_held) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Nobody holds {{ $labels.address }}
          description: "`kubevip status` on any node says why."
      - alert: KubevipAddressDown
        expr: max by (job, address, reason) (kubevip_vip_down_info{reason!="unheld"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.address }} does not answer from its holder: {{ $labels.reason }}"
          description: "`kubevip status` on any node says more."
      - alert: KubevipNodeSilent
        expr: up{job="kubevip"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: kubevip on {{ $labels.instance }} answers no scrape
      - alert: KubevipElectionWaits
        expr: kubevip_election_waiting == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} waits for other members and can hold no address"
      - alert: KubevipNoSpareMember
        expr: kubevip_election_voters > 2 and kubevip_election_voters_heard - 1 <= kubevip_election_voters / 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: If one more member of {{ $labels.election }} is lost, nobody holds an address
      - alert: KubevipNoSpareNode
        expr: kubevip_group_has_spare == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: No other node can take over {{ $labels.group }} from {{ $labels.instance }}
          description: "`kubevip status` on the other nodes says why."
      - alert: KubevipPeerDown
        expr: kubevip_peer_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no BGP session with {{ $labels.peer }}"
          description: "`kubevip status` on that node says why."
      - alert: KubevipManyTakeovers
        expr: sum by (job) (increase(kubevip_takeovers_total{cause=~"lost|restarted|returned|unfit"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: Addresses move often, and nobody asked for it
      - alert: KubevipAddressClaimed
        expr: increase(kubevip_vip_conflicts_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Another machine claims an address that {{ $labels.instance }} holds
          description: "`kubevip status` there says which machine."
      - alert: KubevipAddressDegraded
        expr: kubevip_vip_health_ratio < 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.address }} does not do well on {{ $labels.instance }}"
      - alert: KubevipNoBackend
        expr: max by (job, instance, listener, socket) (kubevip_backend_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No backend of {{ $labels.listener }} answers {{ $labels.instance }}
      - alert: KubevipUnfenced
        expr: kubevip_fence_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no fence: if kubevip hangs there, two nodes may answer for an address"
      - alert: KubevipConfigurationRefused
        expr: kubevip_config_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses its configuration, and goes on with the one before"
      - alert: KubevipCertificate
        expr: kubevip_certificate_problem == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} has expired, expires soon, or does not fit its use"
      - alert: KubevipServiceDown
        expr: kubevip_service_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.name }} does not run on {{ $labels.instance }}"
