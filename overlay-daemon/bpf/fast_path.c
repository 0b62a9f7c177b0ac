// SPDX-License-Identifier: Apache-2.0
// The fast path: lets packets of pods bypass the bridge, netfilter and routing.
//
// `replay_*` sees each packet on arrival, and `learn_*` sees it again when it leaves after the slow
// path. `learn_*` reports busy flows to the daemon. If neither conntrack nor one of the host's
// rules needs to see a connection's packets, the daemon offloads both directions to the flow table,
// `ways`. `learn_*` then caches what the slow path did with a packet: output link, Ethernet header,
// mark and priority. For one second, `replay_*` does the same to matching packets of the flow,
// including NAT. The next packet takes the slow path again, so that changed routes and rules take
// effect and the conntrack entry does not expire.
//
// On plain hosts, two containers that may reach each other on every port are an *open pair*. Their
// packets need no flow table: open.h forwards them by their addresses, from the first packet on.
// Of the remaining packets, those that a pod sends to its gateway skip at least the bridge.
//
// The daemon can also enable a shortcut (tunnel.h) through the `permit` variable. Packets of all
// connections then bypass the VXLAN devices, using outer headers that are cached per peer, also for
// one second.
//
// With encryption, the programs are also attached to the WireGuard devices, which encrypt packets
// from a cached path like any others. The shortcut is then off. If encryption is required, `record`
// never caches an unencrypted path for packets to or from a pod address, even while the barriers
// (the routes and nftables rules that drop unencrypted packets) are missing.
//
// A packet matches a cached path if it arrives on the same link as the recorded packet (other pods
// can forge the addresses), has the same Ethernet header, DSCP, hop limit, mark and priority, and
// is not longer (it might exceed the path MTU). Fragments, packets with IP options, TCP packets
// with SYN, FIN, RST or URG, and protocols other than TCP and UDP take the slow path.
//
// On pod links, the programs are attached as tc filters. tcx is faster, but it requires Linux 6.6,
// and each attachment blocks changes to all links for an RCU grace period. So we use tcx only on
// the uplink and the overlay devices. A filter outlives the daemon, so it is only a *stub* that
// tail-calls the real program through a map. The kernel empties that map when the daemon exits, and
// all packets then take the slow path.
//
// The daemon lacks CAP_PERFMON, so the verifier forbids comparing and subtracting pointers
// (`allow_ptr_leaks` in kernel/bpf/verifier.c). That rules out direct packet access, so we copy
// headers with helpers instead. The verifier also follows mispredicted branches, so a pointer may
// only be used after its first null check. The code assumes a little-endian machine.
//
// `make fast-path` compiles this file. The object is committed, so that building Heddle does not
// require a BPF compiler.
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "gate.h"
#include "fast_path/bits.h"
#include "fast_path/maps.h"
#include "fast_path/packet.h"
#include "fast_path/queues.h"
#include "fast_path/rates.h"
#include "fast_path/tunnel.h"
#include "fast_path/forward.h"
#include "fast_path/open.h"
#include "fast_path/learn.h"
#include "fast_path/replay.h"

SEC("classifier") int learn_outbound(struct __sk_buff *skb)
{
	__u32 bits = skb->tc_index & OWN_BITS;
	if (!bits && !may_skip_device(skb->ifindex))
		return TC_ACT_UNSPEC;
	struct scratch *scratch = own_scratch();
	if (!scratch)
		return TC_ACT_UNSPEC;
	change_bits(skb, OWN_BITS, 0);
	if (bits & TICKET)
		learn(skb, scratch, bits & TICKET, PLAIN_LINK);
	if (may_skip_device(skb->ifindex))
		return send_to_peer(skb, scratch);
	if (bits == IS_ON_TRIAL)
		record_peer(skb, scratch);
	return TC_ACT_UNSPEC;
}

SEC("classifier") int learn_inbound(struct __sk_buff *skb)
{
	__u32 ticket = skb->tc_index & TICKET;
	struct scratch *scratch = own_scratch();
	change_bits(skb, OWN_BITS, 0);
	if (!scratch || !ticket)
		return TC_ACT_UNSPEC;
	leave(&scratch->host, ticket);
	learn(skb, scratch, ticket, POD_LINK);
	return TC_ACT_UNSPEC;
}

SEC("classifier") int replay_outbound(struct __sk_buff *skb)
{
	return replay(skb, POD_LINK);
}

SEC("classifier") int replay_inbound(struct __sk_buff *skb)
{
	return replay(skb, PLAIN_LINK);
}

SEC("classifier") int learn_encrypted(struct __sk_buff *skb)
{
	__u32 ticket = skb->tc_index & TICKET;
	if (!ticket)
		return TC_ACT_UNSPEC;
	struct scratch *scratch = own_scratch();
	change_bits(skb, OWN_BITS, 0);
	if (scratch)
		learn(skb, scratch, ticket, WIREGUARD_LINK);
	return TC_ACT_UNSPEC;
}

SEC("classifier") int replay_decrypted(struct __sk_buff *skb)
{
	return replay(skb, WIREGUARD_LINK);
}

// The tail call targets: the programs above, in the order of PROGRAMS in
// overlay-daemon/src/fast_path/programs.rs.
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 6);
	__type(key, __u32);
	__type(value, __u32);
} programs SEC(".maps");

// The ingress stub. A successful tail call does not return.
static __always_inline int receive(struct __sk_buff *skb, __u32 position)
{
	bpf_tail_call(skb, &programs, position);
	return TC_ACT_UNSPEC;
}

// The egress stub. It calls the real program only for packets that we tagged on ingress.
static __always_inline int send(struct __sk_buff *skb, __u32 position)
{
	if (skb->tc_index & OWN_BITS)
		bpf_tail_call(skb, &programs, position);
	return TC_ACT_UNSPEC;
}

#define ATTACHED(name, stub) \
	SEC("classifier") int name(struct __sk_buff *skb) { return stub; }

ATTACHED(heddle_from_pod, receive(skb, 0))
ATTACHED(heddle_to_pod, send(skb, 1))
ATTACHED(heddle_from_peer, receive(skb, 2))
ATTACHED(heddle_to_peer, send(skb, 3))
ATTACHED(heddle_from_wg, receive(skb, 4))
ATTACHED(heddle_to_wg, send(skb, 5))

char _license[] SEC("license") = "Apache-2.0";
