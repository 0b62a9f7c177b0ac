# Alert rules for Prometheus (`rule_files`), or the spec of a PrometheusRule. The HELP lines of /metrics describe the metrics; the label
# `instance` is the node. Check changes with `promtool check rules`.
groups:
  - name: heddle
    rules:
      - alert: HeddleNotReady
        expr: heddle_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the overlay is not ready"
          description: "New pods may not start on this node. Run `heddle status` there to see the problems."
      - alert: HeddleProblems
        expr: heddle_problems > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} problems"
          description: "Run `heddle status` and `heddle doctor` on the node."
      - alert: HeddlePeersUnreachable
        expr: sum by (instance) (heddle_peers{state=~"unreachable|failed"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} peers are unreachable"
          description: "Pods on these nodes cannot communicate. Run `heddle peers` on the node to see the reason. Check that the port of their path, VXLAN or WireGuard, is open between the nodes."
      - alert: HeddleEncryptionPending
        expr: heddle_peers_pending_encryption > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: traffic to {{ $value }} untrusted peers is not encrypted"
          description: "Finish the upgrade of all nodes, and allow the WireGuard port between them. Run `heddle doctor` on the node to see the likely cause."
      - alert: HeddlePeersDown
        expr: sum by (instance) (heddle_peers{state=~"suspect|down"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the daemons of {{ $value }} peers do not respond"
          description: "Run `systemctl status heddle` on the peers. If a node was removed permanently, run `heddle forget NODE`."
      - alert: HeddleProbesLost
        expr: >-
          rate(heddle_probes_lost_total[10m]) > 0.02 * rate(heddle_probes_sent_total[10m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: more than 2 % of the probes through the overlay are lost"
          description: "Run `heddle peers` on the node to see the affected peers."
      - alert: HeddleRoundTripSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(heddle_probe_round_trip_seconds_bucket[10m]))) > 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: 1 % of the probes take longer than 250 ms"
          description: "Run `heddle peers` on the node to see the affected peers."
      - alert: HeddleKernelFight
        expr: >-
          sum by (instance, kind) (increase(heddle_kernel_writes_total[15m])) > 100
          unless on (instance) sum by (instance) (increase(heddle_events_total{kind=~"peer_.*|pod_cidrs|underlay"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: kernel objects of the kind {{ $labels.kind }} are repaired repeatedly"
          description: "Another program changes them. Run `heddle events` and `heddle doctor` on the node."
      - alert: HeddleAddressesRunOut
        expr: heddle_leases{family="ipv4"} / on (instance) (heddle_leases_v4_limit > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: more than 90 % of the pod addresses are leased"
          description: "Run `heddle-cni cnitool gc` on the node to release the addresses of deleted pods, or configure larger node CIDRs with `node_prefix_v4`."
      - alert: HeddleGuardDrops
        expr: rate(heddle_drops_total{reason=~"connection_limit|overlay_ports|source_check"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the guard {{ $labels.reason }} drops packets of pods"
          description: "Run `heddle doctor` on the node to see the remedy."
      - alert: HeddleServiceProblems
        expr: max(heddle_service_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} parts of Services cannot be served"
          description: "Run `heddle services` on a node to see the Services and the remedies."
      - alert: HeddleServiceUpdatesSlow
        expr: >-
          histogram_quantile(0.9, sum by (instance, le) (rate(heddle_service_update_seconds_bucket[10m]))) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: 10 % of the changes of Services take longer than a second"
          description: "The node may lack CPU time, or another program changes the table. Run `heddle doctor` on the node."
      - alert: HeddleCallsFail
        expr: sum by (instance, plugin, command) (rate(heddle_cni_call_seconds_count{result!="ok"}[10m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.command }} of the plugin {{ $labels.plugin }} fails"
          description: "The events of the pods contain the error message. `heddle doctor` on the node shows the remedy."
