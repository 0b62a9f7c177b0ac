//! Code shared by several plugins. Nothing here imports a plugin.
//!
//! - `keys`, `error`, `undo`, `call_metrics`: parse common keys, convert errors, revert a failed
//!   ADD, count calls
//! - `ipam`: call the IPAM plugin
//! - `pod_netns`, `interface`: open the pod's network namespace; configure and check the container
//!   interface
//! - `veth`: veth pairs, for `bridge` and `ptp`
//! - `pod_link`, `child_link`: links without a host end, and the ones that need a parent link
//! - `lan_mac`: a pod's MAC on a LAN that other hosts share
//! - `uplink`, `forwarding`, `subnet`, `routing_table`: default route, IP forwarding, address
//!   arithmetic, table numbers
//! - `links`, `link_removal`: operations on links; deletion by a second process
//! - `rules`, `shared_table`, `masquerade`, `mac_spoof`, `source_check`: per-attachment nftables
//!   rules, and three features built on them
//! - `lock`, `stale`: lock between concurrent calls; detect leftovers in GC
//! - `host_links`: find out whether a pod still exists
//! - `reuse`: clean up after an address's previous pod
//! - `features`: probe the kernel for STATUS
//! - `reference`: remove what the reference plugins left behind
//! - `new_pod`: wait for a new pod's NetworkPolicies
//! - `records`, `contents`: record each ADD that writes rules; compute a table's desired content
//!   for a repair

pub mod call_metrics;
pub mod child_link;
pub mod contents;
pub mod error;
pub mod features;
pub mod forwarding;
pub mod host_links;
pub mod interface;
pub mod ipam;
pub mod keys;
pub mod lan_mac;
pub mod link_removal;
pub mod links;
pub mod lock;
pub mod mac_spoof;
pub mod masquerade;
pub mod new_pod;
pub mod pod_link;
pub mod pod_netns;
pub mod records;
pub mod reference;
pub mod reuse;
pub mod routing_table;
pub mod rules;
pub mod shared_table;
pub mod source_check;
pub mod stale;
pub mod subnet;
pub mod undo;
pub mod uplink;
pub mod veth;
