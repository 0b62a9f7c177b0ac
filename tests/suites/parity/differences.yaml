# The declared differences between Heddle's plugins and the reference. `lines` are regular expressions for the lines that a failure prints, and
# `when` is one for the scenario. "as before" marks a value that Heddle has left as it was, or has restored. A difference that users can notice
# also belongs in docs/reference/plugins.md.

# All plugins.
- reason: Aliases and alternative names identify Heddle's links, so that DEL and GC need no state.
  lines: ['> ifalias: reference .*, Heddle "heddle', '> altnames: reference .*, Heddle \[.*"heddle-']
- reason: A failed ADD rolls back its changes.
  lines: ['^cleanup > .* as before$']
- reason: DEL needs no valid configuration, and succeeds if there is nothing to remove.
  lines: ['(cleanup|DEL): reference fails: .*, Heddle succeeds$']
- reason: DEL also finds the rules of a pod that has lost its addresses.
  when: 'address flush'
  lines: ['DEL > (rules of the pod|pod > rule[46]) > .*, Heddle null as before$']
- reason: Results give each interface's MTU. Runtimes ignore the key in versions that lack it.
  lines: ['^ADD > result > interfaces > \d > mtu: reference null']
- reason: An empty `dns` means the same as none.
  lines: ['^ADD > result > dns: reference null, Heddle \{\}$']
- reason: Heddle skips duplicate address detection for each address, the reference for the whole interface or not at all.
  lines: ['> nodad: reference null, Heddle true', '(pod|earlier) > link > \S+ > accept_dad: reference "0", Heddle "1"']
- reason: Heddle announces a pod's addresses in each family that it has, whichever plugin created the link.
  lines: ['(pod|earlier) > link > \S+ > (arp|ndisc)_notify: reference "0", Heddle "1"']
- reason: There is nothing to announce without an IPv6 address. The pattern excludes "::".
  when: '^(?:[^:]|:[^:])*$'
  lines: ['(pod|earlier) > link > \S+ > ndisc_notify: reference "1", Heddle "0"']
- reason: There is nothing to announce without an IPv4 address.
  when: '"ranges":\[\[\{"subnet":"fd01::/64"\}\]\]|"subnet":"fd01::/64","type"'
  lines: ['(pod|earlier) > link > \S+ > arp_notify: reference "1", Heddle "0"']
- reason: A negative interface index means the same as none.
  lines: ['^ADD > result > ips > \d > interface: reference -1, Heddle null']
- reason: The reference's CHECK looks for routes in the main table only, so it fails for healthy pods.
  when: '"table":50\}|"type":"(sbr|vrf)"'
  lines: ['CHECK: reference fails: \S+ (Expected Route|Failed to find Gateway) .*, Heddle succeeds$']

- reason: The reference ignores a route's `mtu` and `advmss`, which the specification defines.
  when: '"advmss"'
  lines: ['> route > .* > metrics: reference null']
- reason: A route without a gateway has the scope that `ip route` would give it.
  lines: ['(pod|earlier) > route > .* > scope: reference "global", Heddle "link"']
- reason: The result always includes the IPAM plugin's DNS settings, unless the configuration has its own.
  when: '"type":"(macvlan|ipvlan|vlan|dummy|tap|host-device)"'
  lines: ['^ADD > result > dns( > nameservers)?: reference null, Heddle .*"(192\.0\.2\.54|203\.0\.113\.253)"']
- reason: IPv6 addresses are usable as soon as ADD returns, also on a link without a carrier.
  lines: ['> tentative: reference true, Heddle null']

# bridge, ptp.
- reason: Without `mtu`, a pod gets the MTU of the existing bridge.
  when: 'BRIDGE mtu 1480'
  lines: ['> mtu: reference 1500, Heddle 1480']
- reason: Without `mtu`, a new bridge gets the default route's MTU, but at least 1280 with IPv6.
  when: 'up0 mtu 1200'
  lines: ['> mtu: reference 1500, Heddle 1280']
- reason: Networks and the administrator can share a bridge, so an address conflicts only if its subnet overlaps with a missing gateway.
  when: 'address add 198\.51\.100\.1/24'
  lines:
    - '^ADD: reference fails: .*already has an IP address different from.*, Heddle succeeds$'
    - 'host > (link > \S+ > addr_info > 198\.51\.100\.1 24|route > main 198\.51\.100\.0/24 \S+): reference null, .* as before$'
- reason: The reference adds a second default route, and fails, if the IPAM plugin's has no `gw`.
  when: '"isDefaultGateway":true'
  lines: ['^ADD: reference fails: bridge: failed to add route .*file exists.*, Heddle succeeds$']
- reason: A veth pair has one queue, as many as it uses. The reference allocates one for each processor.
  lines: ['> num_[rt]x_queues: reference \d+, Heddle 1$']
- reason: Host links keep the kernel's queue length, which a later qdisc needs. The reference sets 0.
  lines: ['host > link > (veth|ifb)#\d > txqlen: reference null']
- reason: Bridge ports have IPv6 turned off, so they accept no router advertisements either.
  when: '"type":"bridge"'
  lines: ['host > link > veth#\d > (disable_ipv6|accept_ra): reference "0", Heddle "1"$']
- reason: The host may get its own addresses from router advertisements on its bridge.
  lines: ['host > link > \S+ > accept_ra: reference "0", Heddle "1" as before']
- reason: A bridge keeps its MAC, which would otherwise change with its ports.
  lines: ['host > link > \S+ > address: reference "00:00:00:00:00:00", Heddle "generated"']
- reason: The reference writes the MAC of a gateway bridge again, and the kernel then deletes the static neighbours.
  lines: ['host > neighbour > .*: reference null, .* as before$']
- reason: ptp prevents the route to the pod's subnet. The reference deletes it afterwards.
  when: '"type":"ptp"'
  lines: ['> noprefixroute: reference null, Heddle true']
- reason: ptp has no route to the subnet, so another gateway in it must be marked as on-link.
  when: '"type":"ptp"'
  lines: ['(pod|earlier) > route > .* > flags: reference \[\], Heddle \["onlink"\]']
- reason: ptp uses the subnet's first address if the IPAM plugin returns no gateway.
  when: '"addresses":\[\{"address":"10\.1\.0\.7/24"\}\]'
  lines: ['^ADD: reference fails: ptp: .*, Heddle succeeds$']
- reason: ptp's host routes have the scope that `ip route` gives a directly connected address.
  when: '"type":"ptp"'
  lines: ['host > route > .* > scope: reference "host", Heddle "link"']

# host-device, host-local, loopback, tap.
- reason: host-device keeps the device's alias.
  when: 'alias spare'
  lines: ['> ifalias: reference .*, Heddle "(nic1 )?spare"']
- reason: A requested address does not change where automatic allocation continues.
  when: '"ips"|IP='
  lines: ['> leases > \S+/last_reserved_ip\.\d: ']
- reason: The reference's loopback prints the format of 1.0.0 for every version, which older runtimes cannot parse.
  when: '"type":"loopback".*"version":"0\.'
  lines: ['^ADD > result > (interfaces|ips|ip4|ip6): ', '^ADD > result > ips > \d > version: reference null']
- reason: >-
    With both `owner` and `group`, the reference ignores the MAC and the MTU, and sets two flags that the process that opens the device
    chooses anew. Heddle creates every tap device in the same way.
  when: '"group":\d+.*"owner":\d+'
  lines:
    - '> (vnet_hdr|pi): reference true, Heddle false$'
    - 'pod > link > \S+ > (address: reference "generated", Heddle "02:00:00:00:00:42"|mtu: reference 1500, Heddle 1400)$'

# Chained plugins.
- reason: Every plugin supports every version.
  lines: ['^ADD: reference fails: firewall: incompatible CNI versions.*, Heddle succeeds$']
- reason: firewall rejects an ingress policy that it cannot enforce, because the pod's packets bypass the host.
  when: '"type":"(macvlan|tap|host-device)"'
  lines: ['Heddle fails: firewall: "ingressPolicy" cannot be enforced']
- reason: sbr copies routes in an order that keeps their gateways reachable.
  lines: ['^ADD: reference fails: sbr: Failed to readd route: .*, Heddle succeeds$']
- reason: tuning also sets the MTU of the veth pair's host end.
  when: '"mtu":1[34]\d0[^\]]*"type":"tuning"'
  lines: ['host > link > veth#\d > mtu: reference \d+, Heddle 1[34]\d0$']
- reason: A bridge keeps its configured MTU after tuning, instead of following its ports.
  when: '"type":"bridge".*"mtu":13\d0.*"type":"tuning"'
  lines: ['host > link > (cni0|br0) > mtu: reference 1500, Heddle (1400|9000)$']
- reason: tuning restores sysctls at DEL.
  when: '"sysctl"'
  lines: ['^DEL > pod > sysctl > .* as before$']
- reason: portmap turns `route_localnet` off with the last port.
  lines: ['^DEL > host > link > \S+ > route_localnet: reference "1", Heddle "0"']
- reason: bandwidth replaces kubelet's unlimited burst by 10 ms at the given rate.
  when: '2147483647'
  lines: ['tbf > options > (burst|lat): ']
- reason: The reference's filter has a second redirection, which no packet reaches.
  lines: ['ingress > filters > \d > options > actions: reference .*"order":2.*, Heddle \[\{"bind":1,"control_action":\{"type":"stolen"\}[^\]]*"to_dev":"ifb#\d"\}\]$']
- reason: The reference also copies IPv6 routes to the table of an IPv4 address, where no rule selects them.
  when: '"type":"sbr"'
  lines: ['^ADD > pod > route > 10\d fd\S+ \S+ \d+: reference \{.*, Heddle null']
- reason: An IPv6 source hint keeps the metric of the route that it replaces.
  when: '"addSourceHints":true'
  lines: ['^ADD > pod > route > main fd01::/64 \S+ (1024: .*Heddle null|256: reference null)']
- reason: Protocol 176 identifies sbr's rules and routes.
  lines: ['> protocol: reference "\w+", Heddle "176"']
- reason: vrf deletes an empty VRF only if Heddle created it.
  when: '"type":"vrf"'
  lines: ['^takeover: DEL > pod > link > blue: reference null', '^DEL > pod > link > blue: reference null']
