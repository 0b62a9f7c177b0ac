//! Validates `names` and its related settings.

use super::Config;
use super::validate::invalid;
use crate::Problem;

/// A DNS name has at most 253 characters, and a container name takes up to 128 of them.
const MAX_DOMAIN_LENGTH: usize = 124;

impl Config {
    pub(super) fn validate_name_server(&self) -> Result<(), Problem> {
        if !self.names {
            return Ok(());
        }
        let domain = &self.names_domain;
        if domain.len() > MAX_DOMAIN_LENGTH || !feature_types::names::is_valid_name(domain) {
            let cause = format!("{domain:?} is not a valid domain");
            let remedy = r#"use up to 124 lower-case letters, digits, "-" and inner dots, as in "heddle.internal""#;
            return Err(invalid("names_domain", cause, remedy));
        }
        self.validate_names_port()
    }

    fn validate_names_port(&self) -> Result<(), Problem> {
        const KEY: &str = "names_port";
        let port = self.names_port;
        if port == 0 {
            return Err(invalid(KEY, "0 is not a valid port", "write 1 to 65535"));
        }
        let mut others = [
            ("vxlan_port", Some(self.vxlan_port)),
            ("gossip_port", Some(self.gossip_port)),
            ("probe_port", Some(self.probe_port)),
            ("metrics_port", self.metrics_port),
            ("http", self.http.map(|address| address.port())),
            ("wireguard_port", self.required_tunnel_port()),
        ]
        .into_iter();
        match others.find(|(_, other)| *other == Some(port)) {
            Some((other, _)) => {
                let cause = format!("{port} is also used for \"{other}\"");
                Err(invalid(KEY, cause, "choose different ports"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::MembershipKind;

    #[test]
    fn invalid_dns_settings_are_rejected_by_key() {
        let rejected_key = |change: fn(&mut Config)| {
            let mut config = Config {
                names: true,
                ..Config::default()
            };
            change(&mut config);
            let key = config
                .validate_exclusions()
                .and_then(|()| config.validate_name_server())
                .err()
                .map(|problem| problem.subject);
            config.names = false;
            assert_eq!(config.validate_name_server(), Ok(()));
            key.unwrap_or_default().replace('"', "")
        };
        assert_eq!(
            rejected_key(|config| config.names_domain = "weave.local".into()),
            ""
        );
        assert_eq!(
            rejected_key(|config| config.membership = MembershipKind::Static),
            "names"
        );
        assert_eq!(
            rejected_key(|config| config.names_domain.clear()),
            "names_domain"
        );
        assert_eq!(
            rejected_key(|config| config.names_domain = "a..b".into()),
            "names_domain"
        );
        assert_eq!(
            rejected_key(|config| config.names_domain = "a.".repeat(62) + "b"),
            "names_domain"
        );
        assert_eq!(rejected_key(|config| config.names_port = 0), "names_port");
        assert_eq!(
            rejected_key(|config| config.names_port = config.probe_port),
            "names_port"
        );
    }
}
