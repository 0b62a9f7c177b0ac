// SPDX-License-Identifier: Apache-2.0
// Counts packets on the slow path, and decides when they are worth a report to the daemon.

// Counts a packet, and returns the count for the current window.
static __always_inline __u32 add_packet(struct rate *rate, __u64 now, __u64 window)
{
	if (now - rate->since >= window) {
		rate->since = now;
		rate->packets = 0;
	}
	return ++rate->packets;
}

// Counts a packet in the `rates` entry for `scratch->hash`. Returns true if `threshold` packets
// have arrived within `window` and a report is due. `pause` is the minimum time until the next
// report. A caller that is not going to send a report passes 0, which leaves the report due.
static __always_inline int exceeds(struct scratch *scratch, __u32 threshold, __u64 window, __u64 pause)
{
	scratch->position = scratch->hash % RATES;
	struct rate *rate = bpf_map_lookup_elem(&rates, &scratch->position);
	if (!rate)
		return 0;
	if (rate->hash != scratch->hash) {
		if (scratch->now < rate->reserved_until)
			return 0;
		rate->hash = scratch->hash;
		rate->since = scratch->now;
		rate->packets = 0;
	}
	rate->reserved_until = scratch->now + window / threshold;
	if (add_packet(rate, scratch->now, window) < threshold || scratch->now < rate->next_report)
		return 0;
	if (pause) {
		rate->since = scratch->now;
		rate->packets = 0;
		rate->reserved_until = 0;
		rate->next_report = scratch->now + pause;
	}
	return 1;
}
