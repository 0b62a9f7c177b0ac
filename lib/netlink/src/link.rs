//! Link properties, and changes that apply to any kind of link. [`NewLink`] creates the kinds of
//! links that have few settings. Every other kind has its own file in `link/`.

mod bridge;
mod change;
pub(crate) mod counters;
pub(crate) mod mdb;
pub(crate) mod message;
mod moving;
mod new;
mod port;
pub(crate) mod port_vlan;
pub(crate) mod query;
pub(crate) mod read;
pub(crate) mod settings;
mod veth;
mod vxlan;
mod wireguard;

pub use netlink_packet_route::link::{IpVlanMode, MacVlanMode};

pub use self::bridge::{
    Bridge, BridgeInfo, QueryIntervals, set_multicast_querier, set_multicast_router,
    set_multicast_snooping, set_vlan_filtering,
};
pub use self::change::{
    delete, disable_address_generation, enable_arp_notify, set_alias, set_alias_by_name, set_down,
    set_mac, set_master, set_mtu, set_promisc, set_up, set_up_by_name,
};
pub use self::counters::Counters;
pub use self::mdb::MdbEntry;
pub use self::moving::{
    add_alternative_name, delete_alternative_name, move_to_index, move_to_netns, rename,
};
pub use self::new::NewLink;
pub use self::port::{BridgePort, PortInfo, set_multicast_only};
pub use self::port_vlan::PortVlan;
pub use self::read::Link;
pub use self::settings::{LinkSettings, set_all_multicast, set_tx_queue_length};
pub use self::veth::Veth;
pub use self::vxlan::{Vxlan, VxlanInfo};
pub use self::wireguard::Wireguard;
