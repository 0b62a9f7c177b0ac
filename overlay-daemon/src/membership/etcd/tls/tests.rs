//! Which certificates of members are accepted.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::UnixTime;

use super::*;

type Certificate = CertificateDer<'static>;

fn params(name: &str, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = is_ca;
    params
}

fn authority(name: &str) -> CertificateParams {
    params(name, IsCa::Ca(BasicConstraints::Unconstrained))
}

fn self_signed(params: &CertificateParams) -> Certificate {
    params
        .self_signed(&KeyPair::generate().unwrap())
        .unwrap()
        .into()
}

/// The certificate, and that of its new issuer.
fn signed(params: &CertificateParams) -> (Certificate, Certificate) {
    let (key, issuer) = (KeyPair::generate().unwrap(), authority("issuer"));
    let root = issuer.self_signed(&key).unwrap();
    let leaf = params.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(issuer, key));
    (leaf.unwrap().into(), root.into())
}

fn verify(leaf: &Certificate, trusted: &Certificate) -> Result<(), HandshakeError> {
    let mut verifier = Authorities::default();
    verifier.trust(trusted.clone()).unwrap();
    let name = "etcd".try_into().unwrap();
    let verified = verifier.verify_server_cert(leaf, &[], &name, &[], UnixTime::now());
    verified.map(drop).map_err(|error| (&error).into())
}

#[test]
fn certificate_in_etcd_ca_is_accepted_for_its_names_and_period() {
    for valid in [authority("etcd"), params("etcd", IsCa::NoCa)] {
        let mut expired = valid.clone();
        expired.not_after = date_time_ymd(2000, 1, 1);
        for (params, expected) in [
            (params("other", valid.is_ca), Err(HandshakeError::Name)),
            (expired, Err(HandshakeError::Period)),
            (valid, Ok(())),
        ] {
            for leaf in [self_signed(&params), signed(&params).0] {
                assert_eq!(verify(&leaf, &leaf), expected);
            }
        }
    }
}

#[test]
fn other_certificates_need_a_chain() {
    let mut member = params("etcd", IsCa::NoCa);
    let (leaf, root) = signed(&member);
    assert_eq!(verify(&leaf, &root), Ok(()));
    assert_eq!(
        verify(&signed(&member).0, &root),
        Err(HandshakeError::UnknownIssuer)
    );
    let [first, second] = [(); 2].map(|()| self_signed(&authority("etcd")));
    assert_eq!(verify(&first, &second), Err(HandshakeError::Authority));
    member.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let (leaf, root) = signed(&member);
    assert_eq!(verify(&leaf, &root), Err(HandshakeError::Purpose));
}
