//! Options and calls that the driver refuses.

use lab::Result;
use lab::docker::IMAGE;
use lab::probe::TcpEcho;

use super::networks::CREATE;
use super::site::{HEDDLE, MAC, Site};

impl Site {
    pub fn mistakes_are_refused(&self) -> Result {
        let [ipv4, _] = self.fixed_addresses()?;
        let _service = TcpEcho::start(self.local().node.space(), "0.0.0.0:2222".parse()?)?;
        let run = |options: &str| format!("run --rm --network heddle {options} {IMAGE} sleep 0");
        let with_option = |option: &str| {
            format!("run --rm --network name=heddle,driver-opt={option} {IMAGE} sleep 0")
        };
        for (words, message) in [
            (run("-p 8080:80"), "port is already allocated"),
            (run("-p 2222:22"), "address already in use"),
            (
                with_option("colour=red"),
                r#"no option "colour": remove it"#,
            ),
            (
                with_option("com.docker.network.endpoint.ifname=net0"),
                "`interface_name` in Compose",
            ),
            (run(&format!("--ip {ipv4}")), &ipv4.to_string()),
            (
                run(&format!("--mac-address {MAC}")),
                "another container has the MAC",
            ),
            (
                "network create -d heddle second".into(),
                "add `--ipam-driver heddle`",
            ),
            (
                format!("{CREATE} --subnet 172.30.0.0/24 second"),
                "`--subnet 172.30.0.0/24`",
            ),
            (
                format!("{CREATE} --opt mtu=1400 second"),
                r#"no option "mtu""#,
            ),
            (
                format!("{CREATE} --opt name=a/b second"),
                "not the name of a network",
            ),
        ] {
            let output = self.docker.client(&words).output()?;
            assert!(output.stderr.contains(message), "{words}: {output:?}");
        }
        for words in ["docker", "docker --remove"] {
            let output = self.docker.command(HEDDLE, words).output()?;
            assert!(output.stderr.contains("is running"), "{output:?}");
        }
        let call = "curl -sS --unix-socket /run/docker/plugins/heddle.sock http://heddle/NetworkDriver.Join --data-binary @-";
        let send = |size| {
            self.docker
                .command("env", call)
                .stdin(vec![b'['; size])
                .output()
        };
        assert!(send(100)?.stdout.contains("cannot decode"));
        assert!(!send(17 << 20)?.stdout.contains("cannot decode"));
        let output = self
            .docker
            .command("setpriv", &format!("--reuid 1 {call}"))
            .output()?;
        assert!(!output.status.success(), "{output:?}");
        self.expect_pods(&["web"])
    }
}
