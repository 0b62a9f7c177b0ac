// SPDX-License-Identifier: Apache-2.0
// Programs that send an Ethernet frame on behalf of the daemon. The daemon runs them directly,
// without attaching them to a link: see overlay-daemon/src/system/frames.rs.
//
// `make fast-path` compiles this file. The object is committed, so that building Heddle does not
// require a BPF compiler.
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "fast_path/bits.h"

// The daemon passes the link's index in the packet's priority. Both programs return 0 on success.
SEC("classifier")
int heddle_announce(struct __sk_buff *skb)
{
	__u32 link = skb->priority;

	skb->priority = 0;
	return bpf_clone_redirect(skb, link, 0);
}

// Injects the frame into the link's ingress as a fast path command (fast_path/hand_over.h).
SEC("classifier")
int heddle_command(struct __sk_buff *skb)
{
	skb->tc_index = IS_INTERNAL;
	return bpf_clone_redirect(skb, skb->priority, BPF_F_INGRESS);
}

char LICENSE[] SEC("license") = "Apache-2.0";
