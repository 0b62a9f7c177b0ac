//! The credentials that arrive at a TLS server.
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::Member;
use lab::wait::TIMEOUT;
use lab::{Daemon, Fabric, Result, wait};

use super::ENCODINGS;

const FILE: &str = "/run/k/config";
const PLUGIN: &str = "/run/k/kubectl-heddle status --kubeconfig /run/k/config";
/// Without extensions, OpenSSL before 3.2 issues a certificate of version 1.
const FILES: &str = r#"mkdir /run/k; cd /run/k; ln -s /opt/cni/heddle kubectl-heddle; mkfifo idle
    openssl ecparam -genkey -name prime256v1 -out key; openssl genrsa -traditional -out rsa 2048
    openssl req -x509 -key key -out ca -subj /CN=ca -days 2
    sign() { key=$1 name=$2; shift 2; openssl req -new -key $key -subj /CN=$name | openssl x509 -req -CA ca -CAkey key -set_serial 2 -days 2 -out $name "$@"; }
    echo subjectAltName=IP:127.0.0.1,DNS:api.test >extensions; sign key server -extfile extensions; sign rsa alice; cat alice rsa >both
    echo of-file >token; printf ' spaced\r\n' >windows
    issue() { printf '{"apiVersion": "client.authentication.k8s.io/v1beta1", "kind": "ExecCredential", "status": {%s}}' "$1"; }
    pem() { awk '{ printf "%s\\n", $0 }' $1; }
    issue '"token": "of-plugin", "expirationTimestamp": "2000-01-01T00:00:00Z"' >expired; issue '"token": "a\nSECRET"' >broken
    issue "\"token\": \"too\", \"clientCertificateData\": \"$(pem alice)\", \"clientKeyData\": \"$(pem rsa)\"" >certified
    printf '#!/bin/sh\ncat /run/k/$1$NAME 2>/dev/null' >login
    printf '#!/bin/sh\necho $KUBERNETES_EXEC_INFO | grep -q 127.0.0.1:6443 && cat /run/k/expired' >informed; chmod +x login informed"#;
/// A shell expands these.
const CLUSTERS: [&str; 5] = [
    "certificate-authority: ca",
    "certificate-authority-data: $(base64 -w0 ca), certificate-authority: '', proxy-url: '', tls-server-name: ''",
    r#"certificate-authority-data: "$(base64 ca | awk '{ printf "%s\\n", $0 }')", tls-server-name: api.test"#,
    "insecure-skip-tls-verify: yes, certificate-authority-data: '', extensions: null",
    "certificate-authority: wrong, certificate-authority: ../k/ca, unknown: 1",
];
const USERS: [&str; 16] = [
    "token: plain, client-certificate: '', client-key-data: '', username: '', password: '', as: ''",
    "tokenFile: token, token: ''",
    "tokenFile: /run/k/windows",
    "token: first, tokenFile: token",
    r#"token: "line\n""#,
    "username: a, password: b, as: bob, as-groups: [one, two]",
    "client-certificate: alice, client-key: rsa",
    "client-certificate: both, client-key: both, token: too",
    "client-certificate-data: $(base64 -w0 server), client-key-data: $(base64 -w0 key)",
    "exec: {API, command: ./login, args: [expired], env: null}",
    "exec: {API, command: /run/k/login, args: null, env: [{name: NAME, value: expired}], provideClusterInfo: true}",
    "exec: {API, command: ./login, args: [certified], interactiveMode: Never}",
    "token: wins, exec: {API, command: 'false'}",
    "client-key: rsa, token: alone",
    "client-certificate: alice, client-key: rsa, exec: {API, command: 'false'}",
    "exec: {API, command: ./informed, provideClusterInfo: true}, extensions: [{name: a, extension: null}]",
];

pub fn plugin_and_daemon_send_the_same_credentials_as_kubectl() -> Result {
    let (_fabric, member) = machine()?;
    let mut compared = 0;
    for (number, user) in USERS
        .iter()
        .cycle()
        .take(CLUSTERS.len() * ENCODINGS.len())
        .enumerate()
    {
        let text = kubeconfig(&member, CLUSTERS[number % CLUSTERS.len()], user)?;
        member
            .node
            .run(|| fs::write(FILE, ENCODINGS[number % ENCODINGS.len()](&text)))?;
        let Ok(expected) = presented(
            &member,
            &format!("kubectl get --raw /api --kubeconfig {FILE}"),
        ) else {
            continue;
        };
        for program in [PLUGIN, "/opt/cni/heddle daemon"] {
            assert_eq!(
                presented(&member, program).context(text.clone())?,
                expected,
                "{program}: {text}"
            );
        }
        compared += 1;
    }
    ensure!(compared >= 18, "kubectl accepts only {compared} files");
    Ok(())
}

pub fn plugin_sends_no_credentials_without_tls() -> Result {
    let (_fabric, member) = machine()?;
    let text = kubeconfig(&member, "", "token: SECRET")?.replace("https:", "http:");
    member.node.run(|| fs::write(FILE, text))?;
    let listener = member.node.run(|| TcpListener::bind("127.0.0.1:6443"))?;
    listener.set_nonblocking(true)?;
    let _plugin = Daemon::start(
        member.node.space(),
        &["sh", "-c", &format!("exec {PLUGIN}")],
    )?;
    let (stream, _) = wait::until(TIMEOUT, "a connection", || Ok(listener.accept()?))?;
    let lines = BufReader::new(stream)
        .lines()
        .map_while(std::io::Result::ok);
    let head: String = lines.take_while(|line| !line.is_empty()).collect();
    ensure!(
        head.starts_with("GET /") && !head.contains("SECRET"),
        "{head}"
    );
    Ok(())
}

pub fn mistakes_reveal_no_secret() -> Result {
    let (_fabric, member) = machine()?;
    for (user, message) in [
        (
            "exec: {API, command: ./login, args: [SECRET], env: [{name: KEY, value: SECRET}]}",
            "it has failed",
        ),
        (
            "exec: {API, command: absent, args: [SECRET], installHint: ask the team}",
            "ask the team",
        ),
        (
            "exec: {API, command: echo, args: [SECRET]}",
            "not an ExecCredential",
        ),
        (
            "exec: {API, command: ./login, args: [broken]}",
            "line break",
        ),
        (
            "exec: {API, command: ./login, args: SECRET}",
            r#""args" must be a list"#,
        ),
        (r#"token: "a\nSECRET""#, "line break"),
        (
            "auth-provider: {name: gcp, config: {cmd-path: 'false', cmd-args: SECRET, token-key: a}}",
            "supplies no token",
        ),
        (
            "client-certificate: server, client-key: rsa",
            "another certificate",
        ),
    ] {
        let text = kubeconfig(&member, CLUSTERS[0], user)?;
        member.node.run(|| fs::write(FILE, text))?;
        let output = sh(
            member.node.space(),
            &format!("{PLUGIN} 2>&1 || echo code $?"),
        )?;
        ensure!(
            output.contains(message) && output.contains("code 78") && !output.contains("SECRET"),
            "{user}: {output}"
        );
    }
    Ok(())
}

fn machine() -> Result<(Fabric, Member)> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let member = Member::new(
        &fabric,
        "n1",
        1,
        11,
        &format!("membership = \"kubernetes\"\nfast_path = false\nkubeconfig = {FILE:?}"),
    )?;
    sh(member.node.space(), FILES)?;
    Ok((fabric, member))
}

fn kubeconfig(member: &Member, cluster: &str, user: &str) -> Result<String> {
    let user = user.replace("API", "apiVersion: client.authentication.k8s.io/v1beta1");
    let text = format!(
        "current-context: a\npreferences: {{}}\ncontexts: [{{name: a, context: {{cluster: a, user: a, namespace: ''}}}}, {{name: b, context: {{user: b}}}}]\n\
         users: [{{name: a, user: {{{user}}}}}, {{name: b, user: {{auth-provider: {{name: gcp, config: null}}}}}}]\n\
         clusters: [{{name: a, cluster: {{server: 'https://127.0.0.1:6443', {cluster}}}}}]"
    );
    sh(
        member.node.space(),
        &format!("cd /run/k; cat <<END\n{text}\nEND"),
    )
}

/// The name in the certificate and the headers with an identity, of the first request.
fn presented(member: &Member, command: &str) -> Result<BTreeSet<String>> {
    let start = |script: &str| Daemon::start(member.node.space(), &["sh", "-c", script]);
    let server = start(
        "cd /run/k; exec openssl s_server -accept 127.0.0.1:6443 -cert server -key key -CAfile ca -verify 1 <>idle",
    )?;
    wait::until(TIMEOUT, "the server", || {
        server.log()?.find("ACCEPT").context("no line")
    })?;
    let client = start(&format!("exec {command}"))?;
    let log = wait::until(TIMEOUT, "a request", || {
        let (is_running, log) = (client.is_running(), server.log()?.to_lowercase());
        ensure!(!is_running || log.contains("\r\n\r\n"), "{}", client.log()?);
        Ok(log)
    })?;
    ensure!(log.contains("get /"), "{command}: {}", client.log()?);
    let identity = log.lines().filter(|line| {
        ["depth=0", "authorization:", "impersonate-"]
            .iter()
            .any(|start| line.starts_with(start))
    });
    Ok(identity.map(str::to_owned).collect())
}
