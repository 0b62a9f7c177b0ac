//! `heddle events`: the events as lines of text.

use std::process::ExitCode;
use std::time::Duration;

use cli_common::output::{Failure, Format, Result, is_reader_gone, label, wrapped_line};
use local_node::client;
use node_api::config::Config;
use node_api::socket::events::Event;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Width of the time and label that precede an event's text.
const HEAD_WIDTH: usize = 22;

/// Prints the events. With `follow`, keeps printing new ones until the output is closed.
pub async fn run(config: &Config, follow: bool, format: Format) -> Result {
    let mut events = request(config).await.map_err(Failure::unavailable)?;
    format.print(&events[..], text)?;
    while follow && !is_reader_gone() {
        sleep(POLL_INTERVAL).await;
        // The daemon doesn't respond while it's restarting.
        let Ok(current) = request(config).await else {
            continue;
        };
        let new: Vec<Event> = current
            .iter()
            .filter(|event| !events.contains(event))
            .cloned()
            .collect();
        if !new.is_empty() {
            format.print(&new[..], text)?;
        }
        events = current;
    }
    Ok(ExitCode::SUCCESS)
}

async fn request(config: &Config) -> std::result::Result<Vec<Event>, client::Error> {
    client::get(&config.run_dir, "/events").await
}

/// Renders a line per event, oldest first, followed by its remedy. Times are in UTC.
pub fn text(events: &[Event], columns: usize) -> String {
    let mut text = String::new();
    for Event {
        at, count, details, ..
    } in events
    {
        let repetitions = match count {
            1 => String::new(),
            count => format!(" ({count} times)"),
        };
        let time = at.strftime("%m-%d %H:%M:%SZ");
        let head = format!("{time}  {:<4} ", label(details.severity));
        let event = format!("{}: {}{repetitions}", details.object, details.text);
        text += &wrapped_line(columns, &head, &event);
        if let Some(remedy) = &details.remedy {
            text += &wrapped_line(columns, &format!("{:<HEAD_WIDTH$}-> ", ""), remedy);
        }
    }
    text
}
