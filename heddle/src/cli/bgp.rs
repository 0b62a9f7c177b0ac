//! `heddle bgp`: the sessions with BGP peers as a table.

use std::process::ExitCode;

use cli_common::output::{Format, Result, exit_code, table, wrapped_line};
use itertools::Itertools;
use local_node::api;
use node_api::config::Config;
use node_api::status::BgpSession;

use super::peers::list_or_none;

pub async fn run(config: &Config, format: Format) -> Result<ExitCode> {
    let sessions = api::status(config).await?.bgp;
    format.print(&sessions[..], text)?;
    Ok(exit_code(sessions.iter().all(is_healthy)))
}

/// Whether a session is established and, if it's missing some routes, still announces others.
fn is_healthy(session: &BgpSession) -> bool {
    let announces_nothing = session.prefixes.is_empty() && session.missing_routes.is_some();
    session.is_established() && !announces_nothing
}

/// Renders a row per session, followed by BFD states and problems.
pub fn text(sessions: &[BgpSession], columns: usize) -> String {
    if sessions.is_empty() {
        return "no BGP peers are configured: see the settings \"bgp.asn\" and \"bgp.peers\""
            .into();
    }
    let header = ["PEER", "AS", "STATE", "SINCE", "RECEIVED", "ANNOUNCED"].map(str::to_owned);
    let rows = sessions.iter().map(|session| {
        [
            session.peer().to_string(),
            session.asn.to_string(),
            session.state.to_string(),
            session.since.strftime("%m-%d %H:%M:%SZ").to_string(),
            session.received_routes.to_string(),
            list_or_none(&session.prefixes),
        ]
    });
    let mut text = table(columns, &[header].into_iter().chain(rows).collect_vec());
    for session in sessions {
        if let Some(bfd) = session.bfd {
            text += &format!("{}: BFD: {bfd}\n", session.peer());
        }
        if let Some(missing) = &session.missing_routes {
            let head = format!("{} ", session.peer());
            text += &wrapped_line(columns, &head, missing);
        }
        if let Some(error) = &session.last_error {
            let head = format!("{}: last error: ", session.peer());
            text += &wrapped_line(columns, &head, error);
        }
    }
    text
}
