# Generated from lib/node-api/src/config by `HEDDLE_WRITE_DOCS=1 cargo test --test structure`.
defaults:
  node_prefix_v4: 24
  node_prefix_v6: 64
  vxlan_port: 8472
  gossip_port: 7946
  probe_port: 7947
  wireguard_port: 7950
renamedKeys: {"direct_routing":"routing","peers":"electors"}
renamedRoutings: {"always":"native","never":"vxlan"}
exclusions:
  - when:
      - {"key":"encryption","test":"is","with":"required"}
      - {"key":"cluster_cidrs","test":"isEmptyList"}
    remedy: "set config.cluster_cidrs to the ranges for pod addresses"
  - when:
      - {"key":"encryption","test":"is","with":"required"}
      - {"key":"previous_devices","test":"isSet"}
    remedy: "set config.encryption to \"auto\" until the migration is complete"
  - when:
      - {"key":"public_address","test":"isNot","with":"ExternalIP"}
    remedy: "use \"ExternalIP\" on Kubernetes, or else remove it"
  - when:
      - {"key":"public_address","test":"is","with":"none"}
      - {"key":"multicast","test":"is","with":"true"}
    remedy: "set config.multicast to false"
  - when:
      - {"key":"network_policy","test":"is","with":"true"}
      - {"key":"ingress_policy","test":"isNot","with":"open"}
    remedy: "remove config.ingress_policy, or set config.network_policy to false"
  - when:
      - {"key":"load_balancer.egress","test":"is","with":"true"}
      - {"key":"encryption","test":"is","with":"required"}
    remedy: "set config.load_balancer.egress to false, or set config.encryption to \"auto\""
  - when:
      - {"key":"load_balancer.egress","test":"is","with":"true"}
      - {"key":"routing","test":"is","with":"vxlan"}
    remedy: "set config.load_balancer.egress to false, or set config.routing to \"auto\""
  - when:
      - {"key":"load_balancer.egress","test":"is","with":"true"}
      - {"key":"network_policy","test":"is","with":"false"}
    remedy: "set config.load_balancer.egress to false, or set config.network_policy to true"
  - when:
      - {"key":"load_balancer.egress","test":"is","with":"true"}
      - {"key":"load_balancer.pools","test":"noEntryHas","with":["announce","layer2"]}
    remedy: "set config.load_balancer.egress to false, or add a pool with announce = \"layer2\""
  - when:
      - {"key":"multicast","test":"is","with":"true"}
      - {"key":"encryption","test":"is","with":"required"}
    remedy: "set config.multicast to false, or set config.encryption to \"auto\""
  - when:
      - {"key":"multicast","test":"is","with":"true"}
      - {"key":"network_policy","test":"is","with":"true"}
    remedy: "set config.multicast to false, or set config.network_policy to false"
  - when:
      - {"key":"multicast","test":"is","with":"true"}
      - {"key":"ingress_policy","test":"isNot","with":"open"}
    remedy: "set config.multicast to false, or remove config.ingress_policy"
  - when:
      - {"key":"multicast","test":"is","with":"true"}
      - {"key":"routing","test":"is","with":"native"}
    remedy: "set config.multicast to false, or set config.routing to \"auto\""
  - when:
      - {"key":"names","test":"is","with":"true"}
    remedy: "set it to false"
  - when:
      - {"key":"source_check","test":"is","with":"false"}
      - {"key":"network_policy","test":"is","with":"true"}
    remedy: "set config.source_check to true, and exempt individual pods with config.source_exemptions"
  - when:
      - {"key":"source_check","test":"is","with":"false"}
      - {"key":"ingress_policy","test":"isNot","with":"open"}
    remedy: "set config.source_check to true, and exempt individual pods with config.source_exemptions"
  - when:
      - {"key":"source_check","test":"is","with":"false"}
      - {"key":"encryption","test":"is","with":"required"}
    remedy: "set config.source_check to true, and exempt individual pods with config.source_exemptions"
  - when:
      - {"key":"source_exemptions","test":"entryLacks","with":"namespaces"}
      - {"key":"network_policy","test":"is","with":"true"}
    remedy: "add \"namespaces\" to the entry"
  - when:
      - {"key":"source_exemptions","test":"entryLacks","with":"namespaces"}
      - {"key":"ingress_policy","test":"isNot","with":"open"}
    remedy: "add \"namespaces\" to the entry"
  - when:
      - {"key":"source_exemptions","test":"entryLacks","with":"namespaces"}
      - {"key":"encryption","test":"is","with":"required"}
    remedy: "add \"namespaces\" to the entry"
