- name: each result format
  versions: [0.1.0, 0.2.0, 0.3.0, 0.3.1, 0.4.0, 1.0.0, 1.1.0]
  plugins:
    - type: static
      ipam:
        type: static
        addresses: [{address: 10.1.0.5/24}, {address: "fd01::5/64", gateway: "fd01::1"}]
        routes: [{dst: 0.0.0.0/0}, {dst: 10.9.0.0/16, gw: 10.1.0.9}, {dst: 10.9.0.0/16, gw: 10.1.0.2}, {dst: "::/0", gw: "fd01::1"}]
        dns: {nameservers: [192.0.2.53], domain: example, search: [one, two], options: ["ndots:2"]}

# The sources of addresses.
- args: IP=10.1.0.7/24,fd01::7/64;GATEWAY=10.1.0.1,fd01::1;IgnoreUnknown=1;K8S_POD_NAME=web
  plugins: [&bare {type: static, ipam: {type: static}}]
- {args: "IP=10.1.0.7/24, fd01::7/64;GATEWAY=10.1.0.1, fd01::1", plugins: [*bare]}
- plugins: [{type: static, ipam: {type: static, addresses: [{address: POD_IP}]}, runtimeConfig: {ips: [10.1.0.9/24]}}]
- args: IP=10.2.0.7/24
  plugins: [{type: static, ipam: &one {type: static, addresses: [{address: 10.1.0.5/24, gateway: 10.1.0.254}]}}]
- plugins: [{type: static, ipam: *one, args: {cni: {ips: [10.1.0.8/24]}}}]
- plugins: [{type: static, ipam: *one, runtimeConfig: {ips: [10.1.0.9/24, "fd01::9/64"]}}]
- args: IP=10.2.0.7/24
  plugins: [{type: static, ipam: *one, args: {cni: {ips: [10.1.0.8/24]}}, runtimeConfig: {ips: [10.1.0.9/24]}}]

# Invalid input.
- {expect: &invalid {rejected: 7}, plugins: [{type: static, ipam: {type: static, addresses: [{address: 10.1.0.5}]}}]}
- {expect: *invalid, plugins: [{type: static, ipam: *one, args: {cni: {ips: [10.1.0.5]}}}]}
- {expect: *invalid, plugins: [{type: static, ipam: *one, runtimeConfig: {ips: [x]}}]}
- {expect: *invalid, plugins: [{type: static}]}
- {expect: {rejected: 4}, args: IP=10.1.0.5, plugins: [*bare]}
- {expect: {rejected: 4}, args: GATEWAY=x, plugins: [{type: static, ipam: *one}]}
- {expect: {rejected: 4}, args: NOT=known, plugins: [*bare]}
- expect: *invalid
  versions: [0.1.0, 0.2.0]
  plugins: [{type: static, ipam: {type: static, addresses: [{address: 10.1.0.5/24}, {address: 10.1.0.6/24}]}}]
