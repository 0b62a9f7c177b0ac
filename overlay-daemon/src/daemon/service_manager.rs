//! Reports the daemon's state to systemd (`Type=notify`).

use std::convert::Infallible;
use std::time::Duration;

use node_api::escape;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::core::health::{Health, Verdict};
use crate::system::clocks::monotonic_time;
use crate::system::notify::notify;

/// The longest that we delay container runtimes, which start after the daemon, if the node can't
/// become ready, for example because its electors are unreachable.
const MAX_STARTUP_DELAY: Duration = Duration::from_secs(5);

/// Tells systemd that startup is complete once pods can be added, or after [`MAX_STARTUP_DELAY`].
/// Then reports every health change, for `systemctl status` to show.
pub(super) async fn report_health(mut health: watch::Receiver<Health>) -> Infallible {
    let ready = health.wait_for(|health| health.new_pods == Verdict::Ok);
    // On timeout, report startup as complete anyway. The status says why the node isn't ready.
    let _ = timeout(MAX_STARTUP_DELAY, ready).await;
    loop {
        // Repeating READY=1 is harmless, and makes up for a lost message.
        let status = status(&health.borrow_and_update().new_pods);
        notify(&format!("READY=1\nSTATUS={status}"), &[]);
        let is_state_dropped = health.changed().await.is_err();
        if is_state_dropped {
            match std::future::pending::<Infallible>().await {}
        }
    }
}

/// Reports that the process is about to re-execute itself. The new process ends the reload by
/// reporting its startup as usual.
pub fn report_reload() {
    let microseconds = monotonic_time().as_micros();
    notify(&format!("RELOADING=1\nMONOTONIC_USEC={microseconds}"), &[]);
}

/// Formats the text for `systemctl status`. It must be a single line, because a newline would start
/// another assignment in the notification.
fn status(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Ok => "ready".to_owned(),
        Verdict::Unknown => "not ready: the nodes of the cluster are not known yet".to_owned(),
        Verdict::Failing(condition) => {
            format!("not ready: {}", escape(&condition.problem.to_string()))
        }
    }
}

#[cfg(test)]
mod tests {
    use node_api::Problem;

    use super::*;
    use crate::core::conditions::{Condition, Impact};

    #[test]
    fn newline_in_a_problem_cannot_inject_a_systemd_assignment() {
        let health = Verdict::Failing(Condition {
            impact: Impact::NoTraffic,
            problem: Problem::new("n2\nMAINPID=1", "broken"),
        });
        assert!(!status(&health).contains('\n'));
    }
}
