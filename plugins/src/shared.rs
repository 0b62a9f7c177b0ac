//! The parts that several plugins use. None of them imports a plugin.
//!
//! - `keys`, `error`, `undo`, `call_metrics`: parse common keys, convert errors, revert a failed
//!   ADD, count calls
//! - `ipam`: call the IPAM plugin
//! - `pod_netns`, `interface`: open the pod's network namespace; configure and check the container
//!   interface
//! - `veth`: veth pairs, for `bridge` and `ptp`
//! - `pod_link`, `child_link`: links without a host end; those of them that need a parent link
//! - `lan_mac`: a pod's MAC on a LAN that other hosts share
//! - `uplink`, `forwarding`, `subnet`, `routing_table`: default route, IP forwarding, address
//!   arithmetic, table numbers
//! - `links`, `link_removal`: operations on links; deletion by a second process
//! - `rules`, `shared_table`, `masquerade`, `mac_spoof`, `source_check`: nftables rules with an
//!   owner, and three uses of them
//! - `lock`, `stale`: lock between concurrent calls; detect leftovers in GC
//! - `host_links`: tell whether a pod still exists
//! - `reuse`, `features`: remove what the previous pod with an address left; probe the kernel for
//!   STATUS
//! - `reference`: remove what the plugins of containernetworking left behind
//! - `new_pod`: wait for the NetworkPolicies of a new pod
//! - `records`, `contents`: store each ADD with rules; the content that a repair gives a table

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
