- name: alone
  versions: [0.1.0, 0.2.0, 0.3.0, 0.3.1, 0.4.0, 1.0.0, 1.1.0]
  ifname: lo
  args: an unknown argument
  before: ip -n pod link set lo down
  plugins: [{type: loopback}]

- name: after another plugin
  versions: [0.3.1, 1.0.0]
  plugins:
    - {type: bridge, isDefaultGateway: true, dns: {nameservers: [192.0.2.53]}, ipam: {type: host-local, subnet: 10.1.0.0/24}}
    - {type: loopback}
