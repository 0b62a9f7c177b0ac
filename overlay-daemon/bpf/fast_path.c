// SPDX-License-Identifier: Apache-2.0
// The fast path: packets of busy connections of pods bypass the bridge, netfilter and routing.
//
// `replay_*` sees each packet that arrives, and `learn_*` sees it again when it leaves after the
// slow path. `learn_*` reports busy flows to the daemon. If neither connection tracking nor a rule
// of the host needs their packets, the daemon offloads both directions to the flow table `ways`.
// `learn_*` then caches what the slow path did with a packet: output link, Ethernet header, mark
// and priority. For one second, `replay_*` does the same with equal packets of the flow, including
// NAT. Then one takes the slow path again, so that changed routes and rules apply, and the
// conntrack entry does not expire.
//
// If the daemon enables it in the variable `permit`, packets of all connections take a shortcut
// past the VXLAN devices (tunnel.h), by headers that are cached equally long for each peer.
//
// With encryption, the WireGuard devices have programs too, and a cached path into one is encrypted
// like any other. There is no shortcut then. If encryption is required, `record` never caches a
// plain path for the packets from or to a pod's address, even while the barriers are missing.
//
// Packets are equal if they arrive on the same link (other pods can forge the addresses) with the
// same Ethernet header, DSCP, hop limit, mark and priority, and are not longer than the recorded
// one (the path MTU may be smaller). Fragments, packets with IP options, TCP packets with SYN, FIN,
// RST or URG, and other protocols always take the slow path.
//
// The programs that are attached to links only call these, through a map that the kernel empties
// when the daemon ends. Then all packets take the slow path. Attaching by tcx would do the same,
// but for each link the kernel would wait for an RCU grace period and change no other link
// meanwhile, and it requires Linux 6.6. Only the uplink and the overlay devices use it.
//
// The daemon lacks CAP_PERFMON, so the verifier forbids comparing and subtracting pointers
// (`allow_ptr_leaks` in kernel/bpf/verifier.c). Direct packet access needs that, hence the helpers
// that copy headers. The verifier also follows mispredicted branches, so a pointer may only be used
// after its first comparison with null. The code assumes a little-endian machine.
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

#include "fast_path/maps.h"
#include "fast_path/packet.h"
#include "fast_path/queues.h"
#include "fast_path/tunnel.h"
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
	if (scratch && ticket)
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

// The programs above, in the order of PROGRAMS in overlay-daemon/src/fast_path/programs.rs.
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 6);
	__type(key, __u32);
	__type(value, __u32);
} programs SEC(".maps");

#define ATTACHED(name, position, condition)                      \
	SEC("classifier") int name(struct __sk_buff *skb)        \
	{                                                        \
		if (condition)                                   \
			bpf_tail_call(skb, &programs, position); \
		return TC_ACT_UNSPEC;                            \
	}

ATTACHED(heddle_from_pod, 0, 1)
ATTACHED(heddle_to_pod, 1, skb->tc_index & OWN_BITS)
ATTACHED(heddle_from_peer, 2, 1)
ATTACHED(heddle_to_peer, 3, skb->tc_index & OWN_BITS)
ATTACHED(heddle_from_wg, 4, 1)
ATTACHED(heddle_to_wg, 5, skb->tc_index & OWN_BITS)

char _license[] SEC("license") = "Apache-2.0";
