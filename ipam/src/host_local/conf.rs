//! The configuration of `host-local`.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use cni::{Call, Code, Dns, Error, Result, Route, Version, files, resolv_conf};
use nix::unistd::{AccessFlags, access};
use serde::Deserialize;

use super::range::{Range, RangeSet};
use crate::requests::{KNOWN_ARGS, RawRange, Requests, parse_ipam};

/// The `CNI_ARGS` key in which the Docker driver passes a container's [holder](super::holder), the
/// identity under which its addresses are remembered. The value is empty if the driver doesn't know
/// yet which container the call is for.
pub const HOLDER_ARG: &str = "HEDDLE_HOLDER";

/// The default `dataDir`, same as the reference plugin's.
const DEFAULT_DATA_DIR: &str = "/var/lib/cni/networks";

const MEMORY_DIRECTORY: &str = "/var/lib/cni/heddle-addresses";

/// The subdirectory of `dataDir` for files that the reference plugin doesn't use. It cannot collide
/// with a network's directory, because network names must not start with a dot.
const PRIVATE_DIRECTORY: &str = ".heddle";

/// The directory `dataDir` and its subdirectories for one network.
#[derive(Clone, Debug)]
pub struct DataDir {
    path: PathBuf,
    network: String,
    /// Whether to store each lease's DNS names and networks (`storeNames`).
    pub stores_names: bool,
    /// Whether to remember the addresses that containers had.
    pub has_memory: bool,
}

#[derive(Debug)]
pub struct Conf {
    pub data_dir: DataDir,
    /// The attachment gets one address from each set.
    pub sets: Vec<RangeSet>,
    /// `sets` without the addresses that are only assigned on request (`reservedAddresses`).
    pub unreserved: Vec<RangeSet>,
    /// Addresses requested by the user or the runtime.
    pub requested: Vec<IpAddr>,
    pub routes: Vec<Route>,
    pub dns: Dns,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawIpam {
    // The keys `subnet` to `gateway` configure a single range; this is the oldest format.
    subnet: String,
    range_start: String,
    range_end: String,
    gateway: String,
    ranges: Vec<Vec<RawRange>>,
    reserved_addresses: i64,
    routes: Vec<Route>,
    resolv_conf: String,
}

impl DataDir {
    /// Reads `dataDir` and `storeNames`, ignoring the rest of the configuration. Fails with code 7
    /// if either has the wrong type.
    pub fn new(call: &Call) -> Result<Self> {
        let path: String = call.conf.parse_key(&["ipam", "dataDir"])?;
        let path = if path.is_empty() {
            DEFAULT_DATA_DIR.to_owned()
        } else {
            path
        };
        let stores_names = call.conf.parse_key(&["ipam", "storeNames"])?;
        Ok(Self {
            path: path.into(),
            network: call.conf.name.clone(),
            stores_names,
            has_memory: stores_names || call.args.value(HOLDER_ARG).is_some(),
        })
    }

    pub fn leases(&self) -> PathBuf {
        self.path.join(&self.network)
    }

    pub fn index(&self) -> PathBuf {
        index_directory(&self.leases())
    }

    /// Fails with code 7 if a path goes through a symlink owned by another user. The default
    /// directory is not checked, because only root can write to its parent directories.
    pub fn reject_foreign_links(&self) -> Result<()> {
        if self.path == Path::new(DEFAULT_DATA_DIR) {
            return Ok(());
        }
        let reject = |path: &Path| {
            files::reject_foreign_links(path)
                .map_err(|error| Error::invalid_config(format!("\"dataDir\": {error}")))
        };
        let leases = self.leases();
        reject(&leases)?;
        reject(&index_directory(&leases))?;
        if self.has_memory {
            reject(&names_directory(&leases))?;
        }
        Ok(())
    }

    /// Fails with code 50 if ADD could not write leases. If the directory does not exist, its
    /// nearest existing parent must be writable.
    pub fn require_writable(&self) -> Result<()> {
        let leases = self.leases();
        let existing = leases
            .ancestors()
            .find(|path| path.exists())
            .unwrap_or(Path::new("/"));
        if !existing.is_dir() {
            return Err(Error::new(
                Code::NotAvailable,
                format!(
                    "{} is not a directory: change \"dataDir\"",
                    existing.display()
                ),
            ));
        }
        access(existing, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| {
            Error::new(
                Code::NotAvailable,
                format!(
                    "cannot write leases to {}: {}",
                    existing.display(),
                    errno.desc()
                ),
            )
        })
    }
}

/// The directory in which a network's leases are stored if `dataDir` is not set.
pub fn default_directory(network: &str) -> PathBuf {
    Path::new(DEFAULT_DATA_DIR).join(network)
}

/// Maps the lease directory `DATA_DIR/NETWORK` to its index directory, `DATA_DIR/.heddle/NETWORK`.
pub fn index_directory(leases: &Path) -> PathBuf {
    let all_networks = leases.with_file_name(PRIVATE_DIRECTORY);
    all_networks.join(leases.file_name().unwrap_or_default())
}

/// Maps the lease directory `DATA_DIR/NETWORK` to the directory that holds its DNS names,
/// `DATA_DIR/.heddle/.names/NETWORK`.
pub fn names_directory(leases: &Path) -> PathBuf {
    let all_networks = leases.with_file_name(PRIVATE_DIRECTORY).join(".names");
    all_networks.join(leases.file_name().unwrap_or_default())
}

/// The directory that stores the previous addresses of a network's containers. podman's packages
/// empty the default data directory at every boot, so this directory is kept outside it.
pub fn memory_directory(leases: &Path) -> PathBuf {
    match leases.strip_prefix(DEFAULT_DATA_DIR) {
        Ok(network) => Path::new(MEMORY_DIRECTORY).join(network),
        Err(_) => names_directory(leases),
    }
}

impl Conf {
    /// Parses and validates the configuration. Fails with code 7 if it is invalid, or with code 4
    /// if `CNI_ARGS` is invalid.
    pub fn new(call: &Call) -> Result<Self> {
        let ipam: RawIpam = parse_ipam(call)?;
        let requests: Requests = call.conf.parse()?;
        let dns = match ipam.resolv_conf.as_str() {
            "" => Dns::default(),
            path => read_resolv_conf(Path::new(path))?,
        };
        let data_dir = DataDir::new(call)?;
        let sets = range_sets(call.conf.version, &ipam, &requests.runtime_config.ip_ranges)?;
        let unreserved = sets
            .iter()
            .map(|set| unreserved(set, ipam.reserved_addresses));
        Ok(Self {
            data_dir,
            unreserved: unreserved.collect::<Result<_>>()?,
            sets,
            requested: requested_addresses(call, &requests)?,
            routes: ipam.routes,
            dns,
        })
    }
}

/// Reads the DNS settings in `path`; code 7 if the file cannot be read.
fn read_resolv_conf(path: &Path) -> Result<Dns> {
    match files::read(path) {
        Ok(bytes) => Ok(resolv_conf::parse(&String::from_utf8_lossy(&bytes))),
        Err(_) if is_null_device(path) => Ok(Dns::default()),
        Err(error) => Err(Error::invalid_config(format!(
            "\"resolvConf\": cannot read {}: {error}",
            path.display()
        ))),
    }
}

/// Whether `path` is `/dev/null`, a link to it, or a file with `/dev/null` mounted over it.
fn is_null_device(path: &Path) -> bool {
    /// Major number 1, minor number 3.
    const NULL_DEVICE: u64 = 0x103;
    fs::metadata(path)
        .is_ok_and(|file| file.file_type().is_char_device() && file.rdev() == NULL_DEVICE)
}

/// Returns the range sets in the reference plugin's order: `runtimeConfig.ipRanges`, the single
/// range, then `ranges`. The order matters because it determines the `N` in the
/// `last_reserved_ip.N` file names.
fn range_sets(
    version: Version,
    ipam: &RawIpam,
    from_runtime: &[Vec<RawRange>],
) -> Result<Vec<RangeSet>> {
    let single = RawRange {
        subnet: ipam.subnet.clone(),
        range_start: ipam.range_start.clone(),
        range_end: ipam.range_end.clone(),
        gateway: ipam.gateway.clone(),
    };
    let single = (!single.subnet.is_empty()).then(|| vec![single]);
    let all = from_runtime
        .iter()
        .chain(single.as_ref())
        .chain(&ipam.ranges);
    let mut sets: Vec<RangeSet> = Vec::new();
    for (index, raw) in all.enumerate() {
        let set = range_set(raw, &sets).map_err(|error| {
            Error::invalid_config(format!("invalid range set {index}: {error}"))
        })?;
        sets.push(set);
    }
    if sets.is_empty() {
        return Err(Error::invalid_config(
            "no IP ranges specified: add \"subnet\" or \"ranges\" to \"ipam\"",
        ));
    }
    for (family, is_ipv4) in [("IPv4", true), ("IPv6", false)] {
        let count = sets.iter().filter(|set| set.is_ipv4() == is_ipv4).count();
        // Before CNI 0.3.0, a result can hold only one address per family.
        if version < Version::V0_3_0 && count > 1 {
            return Err(Error::invalid_config(format!(
                "CNI version {version} does not support more than 1 address per family: remove all but one {family} range set, or set \"cniVersion\" to 0.3.0 or later"
            )));
        }
    }
    Ok(sets)
}

/// Validates one range set, which must not overlap with the `earlier` ones.
fn range_set(raw: &[RawRange], earlier: &[RangeSet]) -> Result<RangeSet> {
    let ranges = raw.iter().map(Range::new).collect::<Result<_>>()?;
    let set = RangeSet::new(ranges)?;
    for other in earlier {
        other.require_disjoint(&set)?;
    }
    Ok(set)
}

/// Returns the set without its first `reserved` addresses. Fails with code 7 if `reserved` is
/// negative or would leave the set empty.
fn unreserved(set: &RangeSet, reserved: i64) -> Result<RangeSet> {
    let rest = u128::try_from(reserved)
        .ok()
        .and_then(|count| set.without_first(count));
    rest.ok_or_else(|| {
        let remedy = format!("write 0 to {} for the range {set}", set.size() - 1);
        Error::invalid_value("reservedAddresses", reserved, &remedy)
    })
}

/// Collects the addresses requested in `CNI_ARGS`, `args` and `runtimeConfig`, dropping prefix
/// lengths. Duplicates are removed because `podman network reload` requests a static IP twice.
fn requested_addresses(call: &Call, requests: &Requests) -> Result<Vec<IpAddr>> {
    let from_args = call
        .args
        .parse(KNOWN_ARGS)?
        .remove("IP")
        .unwrap_or_default();
    let from_args = from_args.split(',').filter(|text| !text.is_empty());
    let mut addresses = Vec::new();
    for text in from_args {
        let address = parse_address(text).ok_or_else(|| {
            Error::new(
                Code::InvalidEnvironment,
                format!("CNI_ARGS: IP={text}: expected an IP address such as 10.0.0.5"),
            )
        })?;
        addresses.push(address);
    }
    for (key, list) in [
        ("args.cni.ips", &requests.args.cni.ips),
        ("runtimeConfig.ips", &requests.runtime_config.ips),
    ] {
        for text in list {
            let address = parse_address(text).ok_or_else(|| {
                Error::invalid_value(key, text, "expected an IP address such as 10.0.0.5")
            })?;
            addresses.push(address);
        }
    }
    addresses.sort_unstable();
    addresses.dedup();
    Ok(addresses)
}

/// Parses an address, ignoring any prefix length.
fn parse_address(text: &str) -> Option<IpAddr> {
    let address = text.split_once('/').map_or(text, |(address, _)| address);
    address.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}
