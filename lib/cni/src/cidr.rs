//! Parses addresses with a prefix length as strictly as Go's `net.ParseCIDR`.

use ipnetwork::IpNetwork;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid CIDR address: {0}")]
pub struct InvalidCidr(pub String);

/// Parses `ADDRESS/PREFIX_LENGTH`. Like all other CNI programs, and unlike [`IpNetwork`]'s
/// `FromStr`, this rejects a missing prefix length and netmask notation.
pub fn parse_cidr(text: &str) -> Result<IpNetwork, InvalidCidr> {
    let invalid = || InvalidCidr(text.to_owned());
    let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
    // Rust would also accept a leading plus sign.
    if !prefix.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid());
    }
    let address = address.parse().map_err(|_| invalid())?;
    let prefix = prefix.parse().map_err(|_| invalid())?;
    IpNetwork::new(address, prefix).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_with_a_prefix_length_is_accepted() {
        for good in [
            "10.1.2.3/24",
            "0.0.0.0/0",
            "fd00::1/64",
            "10.0.0.1/32",
            "::/0",
        ] {
            assert_eq!(
                parse_cidr(good).map(|cidr| cidr.to_string()),
                Ok(good.to_owned())
            );
        }
        for bad in [
            "",
            "/",
            "10.0.0.1",
            "10.0.0.1/",
            "10.0.0.1/33",
            "10.0.0.1/+8",
            "10.0.0.1/255.0.0.0",
            "fd00::1/129",
            "fd00::1",
            "010.0.0.1/8",
            "10.0.0.1/8 ",
            " 10.0.0.1/8",
            "fe80::1%eth0/64",
        ] {
            assert_eq!(parse_cidr(bad), Err(InvalidCidr(bad.to_owned())));
        }
    }
}
