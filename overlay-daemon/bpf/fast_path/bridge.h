// SPDX-License-Identifier: Apache-2.0
// Takes a pod's frames for its gateway past the bridge and br_netfilter, if these have just passed a frame with the same port, MAC and
// address. For TCP and UDP, the source check depends on nothing else.

// So long after the end of a record, a frame still follows those of its flow in the backlog.
#define GRACE (SECOND / 2)

static __always_inline int is_for_gateway(struct packet *packet)
{
	return mac_at(packet->frame.ethernet) == permit.bridge_mac;
}

// `is_ordinary` is the result of `parse`. Fragments always use the bridge, since br_netfilter reassembles them in queues of its own.
// So do packets of a busy flow if they can: `learn` then sees each of them before the next one arrives.
static __always_inline int skip_bridge(struct __sk_buff *skb, struct scratch *scratch, int is_ordinary, int is_busy)
{
	struct packet *packet = &scratch->packet;
	struct source *source = &scratch->source;
	__u64 is_behind = scratch->backlog.flows & flow_bit(scratch);
	__u64 now = scratch->now - (is_behind ? GRACE : 0);
	// A redirect resets the priority.
	if (is_ordinary && permit.bridge && now < permit.until && !skb->priority && (is_behind || !is_busy)) {
		source->address[0] = packet->flow.source[0];
		source->address[1] = packet->flow.source[1];
		source->mac = mac_at(packet->frame.ethernet + ETH_ALEN);
		source->is_ipv4 = packet->flow.is_ipv4;
		source->port = skb->ifindex;
		__u64 *expires = bpf_map_lookup_elem(&sources, source);
		if (expires && now < *expires) {
			change_bits(skb, 0, skb->tc_index & TICKET ? 0 : IS_DONE);
			return arrive_on(skb, scratch, permit.bridge, flow_bit(scratch));
		}
		change_bits(skb, 0, IS_ON_TRIAL);
	}
	return is_behind ? arrive_on(skb, scratch, skb->ifindex, 0) : TC_ACT_UNSPEC;
}

// For a packet that arrives on the bridge itself.
static __always_inline void record_source(struct __sk_buff *skb, struct scratch *scratch)
{
	struct packet *packet = &scratch->packet;
	struct source *source = &scratch->source;
	if (!parse(skb, ETH_HLEN, skb->protocol, packet))
		return;
	__u64 *address = packet->flow.source;
	__u64 difference = (address[0] ^ source->address[0]) | (address[1] ^ source->address[1]) | (packet->flow.is_ipv4 ^ source->is_ipv4) |
			   (mac_at(packet->frame.ethernet + ETH_ALEN) ^ source->mac);
	// Without an address, a pod may only ask for one.
	if (difference || !(address[0] | address[1]))
		return;
	scratch->now = bpf_ktime_get_coarse_ns() + LIFETIME;
	bpf_map_update_elem(&sources, source, &scratch->now, BPF_ANY);
}
