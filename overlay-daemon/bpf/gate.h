// SPDX-License-Identifier: Apache-2.0
// The tag of the guard `missing_rules`: a value in the upper half of the packet mark. TAG in
// overlay-daemon/src/gate/table.rs mirrors it.
#define TAG 0x68650000
#define TAG_MASK 0xffff0000

static __always_inline int is_tagged(struct __sk_buff *skb)
{
	return (skb->mark & TAG_MASK) == TAG;
}
