//! The chain of a class of bridge ports, and its sets of the ports that it may reach.

use netlink::nft::{Expr, Transaction, Type};

use super::{one_way, port_lists};
use crate::names::residents::Reach;

/// How the port that receives a frame is related to the port that sends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// Both may connect to each other on every port.
    Peer,
    /// The sender may connect to it on every port.
    Server,
    /// It may connect to the sender on every port.
    Client,
    LimitedServer,
    LimitedClient,
}

impl Receiver {
    const ALL: [Self; 5] = [
        Self::Peer,
        Self::Server,
        Self::Client,
        Self::LimitedServer,
        Self::LimitedClient,
    ];

    /// The relations, given how far the sender reaches the receiver and the other way round.
    pub fn of(forth: Reach, back: Reach) -> &'static [Self] {
        match (forth, back) {
            (Reach::AllPorts, Reach::AllPorts) => &[Self::Peer],
            (Reach::AllPorts, _) => &[Self::Server],
            (Reach::ListedPorts, Reach::AllPorts) => &[Self::LimitedServer, Self::Client],
            (Reach::ListedPorts, Reach::ListedPorts) => &[Self::LimitedServer, Self::LimitedClient],
            (Reach::ListedPorts, Reach::Nothing) => &[Self::LimitedServer],
            (Reach::Nothing, Reach::AllPorts) => &[Self::Client],
            (Reach::Nothing, Reach::ListedPorts) => &[Self::LimitedClient],
            (Reach::Nothing, Reach::Nothing) => &[],
        }
    }

    /// Names the set of the ports with this relation to the ports of `class`.
    pub fn set(self, class: &str) -> String {
        match self {
            Self::Peer => class.to_owned(),
            Self::Server => format!("{class}-servers"),
            Self::Client => format!("{class}-clients"),
            Self::LimitedServer => format!("{class}-limited-servers"),
            Self::LimitedClient => format!("{class}-limited-clients"),
        }
    }
}

/// Adds a class whose containers are in these `limited` networks.
pub fn add(transaction: &mut Transaction, class: &str, limited: &[String]) {
    for receiver in Receiver::ALL {
        transaction.add_set(&receiver.set(class), Type::InterfaceName);
    }
    let to = |receiver: Receiver| Expr::output_interface_in_set(&receiver.set(class));
    let by_lists = |receiver: Receiver, chain: fn(&str) -> String| {
        limited.iter().map(move |network| {
            let is_shared = Expr::output_interface_in_set(&port_lists::members(network));
            to(receiver)
                .then(is_shared)
                .then(Expr::jump(&chain(network)))
        })
    };
    let mut rules = vec![
        to(Receiver::Peer).then(Expr::accept()),
        to(Receiver::Server).then(Expr::goto(one_way::REQUESTS)),
    ];
    // The chains for replies refuse every new connection, and a request's source port may happen to
    // be in a list too. So all rules for requests come first.
    rules.extend(by_lists(Receiver::LimitedServer, port_lists::requests));
    rules.extend(by_lists(Receiver::LimitedClient, port_lists::replies));
    rules.push(to(Receiver::Client).then(Expr::goto(one_way::REPLIES)));
    transaction.add_chain_with_rules(class, None, rules);
}

pub fn delete(transaction: &mut Transaction, class: &str) {
    transaction.flush_chain(class);
    transaction.delete_chain(class);
    for receiver in Receiver::ALL {
        transaction.delete_set(&receiver.set(class));
    }
}
