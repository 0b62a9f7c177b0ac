// SPDX-License-Identifier: Apache-2.0
// Sends an Ethernet frame on behalf of the daemon: see
// overlay-daemon/src/load_balancer/announcement.rs. The daemon runs this program directly, without
// attaching it to a link.
//
// `make fast-path` compiles this file. The object is committed, so that building Heddle does not
// require a BPF compiler.
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

// The daemon passes the output link's index in the packet mark. Returns 0 or a negative errno.
SEC("classifier")
int heddle_announce(struct __sk_buff *skb)
{
	__u32 link = skb->mark;

	skb->mark = 0;
	return bpf_clone_redirect(skb, link, 0);
}

char LICENSE[] SEC("license") = "Apache-2.0";
