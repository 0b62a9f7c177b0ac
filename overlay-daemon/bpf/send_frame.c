// SPDX-License-Identifier: Apache-2.0
// Sends an Ethernet frame on behalf of the daemon, which runs the program directly, without
// attaching it to a link: see overlay-daemon/src/system/frames.rs.
//
// `make fast-path` compiles this file. The object is committed, so that building Heddle does not
// require a BPF compiler.
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

// The daemon passes the link's index in the packet's priority. Returns 0 on success.
SEC("classifier")
int heddle_announce(struct __sk_buff *skb)
{
	__u32 link = skb->priority;

	skb->priority = 0;
	return bpf_clone_redirect(skb, link, 0);
}

char LICENSE[] SEC("license") = "Apache-2.0";
