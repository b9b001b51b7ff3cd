//! The files in which a peer keeps its access list and its credentials, in its data directory.

use std::io::ErrorKind;
use std::path::Path;

use starling_core::access::AccessList;
use starling_transport::authority::Issued;
use starling_transport::small_file;
use xxhash_rust::xxh3::xxh3_64;

pub const LIST_FILE: &str = "access.toml";
pub const KEY_FILE: &str = "peer.key";
pub const CERTIFICATE_FILE: &str = "peer.pem";
pub const CA_FILE: &str = "ca.pem";

/// The first line ends in a checksum of the rest, because a file that has lost a revocation would still parse.
const HEADER: &str =
    "# The cluster's access list, with the key of its CA. Use `starling access` to change it. Checksum: ";

/// `None` if there is no file. The error never quotes the file, which has the CA's key.
pub fn load_list(data: &Path) -> Result<Option<AccessList>, String> {
    let path = data.join(LIST_FILE);
    // The size has no limit, because a merge of two full lists must not keep the peer from starting.
    let text = match std::fs::read_to_string(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        text => text.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
    };
    let body = text.split_once('\n').filter(|(first, body)| first.ends_with(&checksum(body)));
    let list = body.and_then(|(_, body)| toml::from_str(body).ok());
    list.map(Some).ok_or_else(|| format!("{} is corrupt", path.display()))
}

pub fn save_list(data: &Path, list: &AccessList) -> Result<(), String> {
    let body = toml::to_string(list).map_err(|error| format!("cannot write {LIST_FILE}: {error}"))?;
    small_file::replace(data, LIST_FILE, &format!("{HEADER}{}\n{body}", checksum(&body)))
}

pub fn save_credentials(data: &Path, issued: &Issued) -> Result<(), String> {
    small_file::replace(data, KEY_FILE, &issued.key)?;
    small_file::replace(data, CERTIFICATE_FILE, &issued.chain)?;
    small_file::replace(data, CA_FILE, &issued.ca)
}

fn checksum(body: &str) -> String {
    format!("{:016x}", xxh3_64(body.as_bytes()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use starling_core::access::{Grant, KeyId};
    use starling_core::id::NodeId;
    use starling_transport::authority::cluster_ca;

    use super::*;

    #[test]
    fn list_is_private_and_any_truncation_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let (data, key) = (folder.path(), KeyId([7; 32]));
        assert_eq!(load_list(data), Ok(None));
        let mut list = AccessList::new("c", [Grant::peer(key, "p"), cluster_ca::create("c", 1).unwrap()]);
        list.add_node(key, NodeId(u64::MAX));
        list.revoke(KeyId([8; 32]), key);
        list.confirm(key);
        save_list(data, &list).unwrap();
        assert_eq!(load_list(data), Ok(Some(list)));

        let path = data.join(LIST_FILE);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let bytes = std::fs::read(&path).unwrap();
        for length in 0..bytes.len() {
            std::fs::write(&path, &bytes[..length]).unwrap();
            assert!(load_list(data).unwrap_err().ends_with("is corrupt"), "{length}");
        }
    }
}
