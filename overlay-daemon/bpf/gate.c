// SPDX-License-Identifier: Apache-2.0
// The filters of the guard `missing_rules`: see overlay-daemon/src/gate.rs. They stay attached when
// the daemon exits.
//
// `make fast-path` compiles this file. The object is committed, so that building Heddle does not
// require a BPF compiler.
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#include "gate.h"

__u64 drops;

// For frames that enter the bridge. No rule restricts the host's own frames, and another program's
// bits in the mark must survive.
SEC("classifier") int heddle_tag(struct __sk_buff *skb)
{
	if (skb->ingress_ifindex && !(skb->mark & TAG_MASK))
		skb->mark |= TAG;
	return TC_ACT_UNSPEC;
}

// For frames that leave the bridge.
SEC("classifier") int heddle_gate(struct __sk_buff *skb)
{
	if (!is_tagged(skb))
		return TC_ACT_UNSPEC;
	__sync_fetch_and_add(&drops, 1);
	return TC_ACT_SHOT;
}

char _license[] SEC("license") = "Apache-2.0";
