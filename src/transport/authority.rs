//! The certificate authority (CA), which issues the certificates that nodes and clients use to authenticate
//! each other.
//!
//! A production cluster has one CA. Its key is kept away from the nodes, and each node and client receives
//! only its own certificate. For single-machine use there is a *development CA*, which lives in the user's
//! configuration directory and is created by the first process that needs it.

pub mod cluster_ca;
mod renewal;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use etcetera::BaseStrategy;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::UnixTime;
use thiserror::Error;
use time::{Duration, OffsetDateTime};

use super::certificate::{Credentials, CredentialsError, FileRole};
use super::identity::{Identity, IdentityError, NODE_SERVER_NAME, Role, parse_scoped};
use super::pem::Pem;
use super::scope::Scope;
use super::validity::{self, Validity};

/// The environment variable that overrides the [configuration directory](config_directory), and with it the
/// location of the development CA. Tests and labs set it.
pub const CONFIG_DIR_VARIABLE: &str = "STARLING_CONFIG_DIR";

/// A CA's lifetime in days (ten years). When a CA expires, so does every certificate that it issued, and
/// every node and client needs a new one.
pub const AUTHORITY_DAYS: i64 = 3_650;

/// The default lifetime of an issued certificate in days; see [`Authority::issuing_for_days`]. No certificate
/// outlives its CA. With the development CA, each process gets a fresh certificate when it starts.
pub const ISSUED_DAYS: i64 = 730;

/// Certificates are backdated by this much, for machines whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::DAY;

const CERTIFICATE_FILE: &str = "ca.pem";
const KEY_FILE: &str = "ca.key";

/// A certificate authority (CA) that issues node and client certificates. It holds the CA's private key, so
/// keep it away from the nodes.
pub struct Authority {
    certificate: String,
    key: String,
    issuer: Issuer<'static, KeyPair>,
    validity: Validity,
    issued_days: i64,
    /// Extra host names and IP addresses for node certificates.
    hosts: Vec<String>,
    revoked: BTreeMap<String, i64>,
}

/// A CA could not be created, loaded or used. No certificate was issued.
#[derive(Debug, Error)]
pub enum AuthorityError {
    /// A file or directory could not be read or written.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory's files do not form a usable CA.
    #[error("cannot use the CA in {}: {problem}", dir.display())]
    Damaged {
        /// The CA's directory.
        dir: PathBuf,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// A cluster, node or client name is invalid.
    #[error(transparent)]
    Name(#[from] IdentityError),
    /// The user has no home directory in which to keep a development CA.
    #[error("cannot find a home directory in which to store the development CA: set {CONFIG_DIR_VARIABLE}")]
    NoHome,
    /// The certificate could not be generated.
    #[error("cannot generate a certificate: {0}")]
    Generation(#[from] rcgen::Error),
    /// The operating system could not supply random bytes.
    #[error("cannot get random bytes from the operating system: {0}")]
    Randomness(getrandom::Error),
}

/// A newly issued certificate and its key, PEM-encoded.
#[derive(Clone)]
pub struct Issued {
    /// The CA certificate.
    pub ca: String,
    /// The issued certificate.
    pub chain: String,
    /// The private key (PKCS #8).
    pub key: String,
}

/// The paths of the three files that [`Issued::save`] writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialPaths {
    /// The CA certificate, `ca.pem`.
    pub ca: PathBuf,
    /// The certificate, `NAME.pem`.
    pub certificate: PathBuf,
    /// The private key, `NAME.key`, readable only by its owner.
    pub key: PathBuf,
}

impl Authority {
    /// Creates a new CA. `name` is only for display: two CAs with the same name are still distinct.
    pub fn create(name: &str) -> Result<Authority, AuthorityError> {
        let mut params = params(&format!("{name} {:016x}", random_number()?), AUTHORITY_DAYS)?;
        // The CA signs only nodes and clients, so forbid intermediate CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?;
        let validity = Validity::of(certificate.der()).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        Ok(Authority {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            issuer: Issuer::new(params, key),
            validity,
            issued_days: ISSUED_DAYS,
            hosts: Vec::new(),
            revoked: BTreeMap::new(),
        })
    }

    /// Loads the CA that [`save`](Authority::save) wrote to `dir`. Fails if it has expired or is not valid
    /// yet.
    pub fn load(dir: &Path) -> Result<Authority, AuthorityError> {
        let unusable = |problem: String| AuthorityError::Damaged { dir: dir.to_owned(), problem };
        let corrupt = |problem: String| {
            unusable(format!(
                "{problem}; restore {CERTIFICATE_FILE} and {KEY_FILE}, or remove the directory and create a \
                 new CA, in which case every certificate must be reissued"
            ))
        };
        let read = |file: &str| {
            let path = dir.join(file);
            let text = fs::read(&path).map_err(|error| io_error("reading the CA file", &path, error))?;
            Pem::read(&text).map_err(|problem| corrupt(format!("{file} cannot be used: {problem}")))
        };
        let (certificates, key) = (read(CERTIFICATE_FILE)?, read(KEY_FILE)?);
        let key = key.key().map_err(|problem| corrupt(format!("{KEY_FILE} cannot be used: {problem}")))?;
        let key = KeyPair::try_from(&key).map_err(|_| {
            corrupt(format!("{KEY_FILE} contains a key type that is not supported for signing"))
        })?;
        let certificate = certificates
            .certificates()
            .map_err(|problem| corrupt(format!("{CERTIFICATE_FILE} cannot be used: {problem}")))?
            .remove(0);
        let (key_matches, validity) = x509_parser::parse_x509_certificate(&certificate)
            .map_err(|error| error.to_string())
            .map(|(_, parsed)| parsed.public_key().subject_public_key.data == key.public_key_raw())
            .and_then(|key_matches| Ok((key_matches, Validity::of(&certificate)?)))
            .map_err(|error| {
                corrupt(format!("{CERTIFICATE_FILE} does not contain a valid certificate ({error})"))
            })?;
        if !key_matches {
            return Err(corrupt(format!("{KEY_FILE} does not match {CERTIFICATE_FILE}")));
        }
        if let Err(error) = validity.check(UnixTime::now()) {
            let problem = validity::explain(FileRole::Authority, &error);
            return Err(unusable(problem.unwrap_or_else(|| error.to_string())));
        }
        Ok(Authority {
            certificate: certificates.certificate_text(),
            key: key.serialize_pem(),
            issuer: Issuer::from_ca_cert_der(&certificate, key)
                .map_err(|error| corrupt(error.to_string()))?,
            validity,
            issued_days: ISSUED_DAYS,
            hosts: Vec::new(),
            revoked: BTreeMap::new(),
        })
    }

    /// Writes the CA to the new directory `dir`, atomically and durably. Fails if `dir` exists and is not
    /// empty, so a CA is never overwritten.
    pub fn save(&self, dir: &Path) -> Result<(), AuthorityError> {
        let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        private_dir()
            .recursive(true)
            .create(parent)
            .map_err(|source| io_error("creating", parent, source))?;
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        let draft = parent.join(format!(".{name}.{:016x}", random_number()?));
        let saved = self.write_draft(&draft).and_then(|()| {
            // A rename can replace an empty directory but not a non-empty one, so only one of several racing
            // processes succeeds.
            fs::rename(&draft, dir).map_err(|source| io_error("creating the CA", dir, source))?;
            sync_dir(parent)
        });
        if saved.is_err() {
            // Ignore cleanup errors, which would hide the original one.
            let _ = fs::remove_dir_all(&draft);
        }
        saved
    }

    fn write_draft(&self, dir: &Path) -> Result<(), AuthorityError> {
        private_dir().create(dir).map_err(|source| io_error("creating", dir, source))?;
        write_new(&dir.join(CERTIFICATE_FILE), &self.certificate, 0o644)?;
        write_new(&dir.join(KEY_FILE), &self.key, 0o600)?;
        sync_dir(dir)
    }

    /// Loads the CA in `dir`, creating it if necessary. Safe to call from several processes at once: they all
    /// get the same CA.
    pub fn load_or_create(dir: &Path) -> Result<Authority, AuthorityError> {
        match Authority::load(dir) {
            Err(AuthorityError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Authority::create_or_load(dir)
            }
            other => other,
        }
    }

    /// Creates a CA in `dir` after `load` found none. If another process has created one in the meantime,
    /// loads that instead. If the directory has only some of a CA's files, returns the error from `load`.
    fn create_or_load(dir: &Path) -> Result<Authority, AuthorityError> {
        if !is_absent_or_empty(dir) {
            return Authority::load(dir);
        }
        match Authority::create("Starling development authority")?.save(dir) {
            Ok(()) => {
                tracing::info!(dir = %dir.display(), "created a development CA");
                Authority::load(dir)
            }
            // Another process may have created the CA first. If not, report the error from `save`.
            Err(error) => Authority::load(dir).map_err(|_| error),
        }
    }

    /// Loads the current user's development CA, creating it on first use. See [`development_directory`].
    pub fn load_or_create_development() -> Result<Authority, AuthorityError> {
        Authority::load_or_create(&development_directory()?)
    }

    /// Sets the lifetime, in days, of certificates issued from now on. No certificate outlives the CA.
    #[must_use]
    pub fn issuing_for_days(self, days: i64) -> Authority {
        Authority { issued_days: days, ..self }
    }

    /// Adds these host names and IP addresses to node certificates issued from now on. HTTP clients check
    /// them.
    #[must_use]
    pub fn issuing_for_hosts(self, hosts: Vec<String>) -> Authority {
        Authority { hosts, ..self }
    }

    /// Dates new certificates so that [these revocations](Credentials::revoke) do not cover them, unless they reach
    /// into the future.
    #[doc(hidden)]
    #[must_use]
    pub fn issuing_after(self, revoked: BTreeMap<String, i64>) -> Authority {
        Authority { revoked, ..self }
    }

    /// Returns the CA certificate as PEM, to distribute to everyone who should trust it.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// Issues a node certificate. It is valid for both server and client authentication, since nodes dial
    /// each other.
    pub fn issue_node(&self, cluster_name: &str, node_name: &str) -> Result<Issued, AuthorityError> {
        self.issue(&Identity::node(cluster_name, node_name)?, &Scope::default(), &self.hosts)
    }

    /// Issues a client certificate. It is valid only for client authentication, so TLS rejects it as a server
    /// certificate.
    pub fn issue_client(&self, name: &str, role: Role) -> Result<Issued, AuthorityError> {
        self.issue_scoped_client(name, role, &Scope::default())
    }

    /// Issues a client certificate that gives access only to the keys in `scope`. An admin's access cannot be
    /// limited.
    pub fn issue_scoped_client(
        &self,
        name: &str,
        role: Role,
        scope: &Scope,
    ) -> Result<Issued, AuthorityError> {
        self.issue(&Identity::client(role, name)?, scope, &[])
    }

    /// Issues a node certificate for a key that the node already has. It is valid from the start of the CA's validity,
    /// so that a clock that is ahead cannot shut the node out.
    #[doc(hidden)]
    pub fn certify_node(&self, key: String, node: &Identity) -> Result<Issued, AuthorityError> {
        let mut params = self.params(node, &Scope::default(), &self.hosts)?;
        params.not_before =
            OffsetDateTime::from_unix_timestamp(self.validity.begin).map_err(|_| rcgen::Error::Time)?;
        let chain = params.signed_by(&KeyPair::from_pem(&key)?, &self.issuer)?.pem();
        Ok(Issued { ca: self.certificate.clone(), chain, key })
    }

    fn issue(&self, identity: &Identity, scope: &Scope, hosts: &[String]) -> Result<Issued, AuthorityError> {
        let key = KeyPair::generate()?;
        let chain = self.params(identity, scope, hosts)?.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { ca: self.certificate.clone(), chain, key: key.serialize_pem() })
    }

    fn params(
        &self,
        identity: &Identity,
        scope: &Scope,
        hosts: &[String],
    ) -> Result<CertificateParams, AuthorityError> {
        let mut params = leaf_params(identity, scope, hosts, self.issued_days)?;
        let end = OffsetDateTime::from_unix_timestamp(self.validity.end).map_err(|_| rcgen::Error::Time)?;
        params.not_after = params.not_after.min(end);
        let revoked = self.revoked.get(&identity.uri());
        if let Some(after) =
            revoked.and_then(|until| OffsetDateTime::from_unix_timestamp(until.checked_add(1)?).ok())
            && after <= OffsetDateTime::now_utc()
        {
            params.not_before = params.not_before.max(after);
        }
        Ok(params)
    }
}

/// Never shows the key.
impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("issued_days", &self.issued_days).finish_non_exhaustive()
    }
}

impl Issued {
    /// Parses the PEM strings into credentials.
    pub fn credentials(&self) -> Result<Credentials, CredentialsError> {
        Credentials::from_pem(&self.ca, &self.chain, &self.key)
    }

    /// Writes `ca.pem`, `NAME.pem` and `NAME.key` (mode 0600 on Unix) to `dir`, creating the directory if necessary.
    /// Never overwrites a file; an existing `ca.pem` is accepted if it holds the same certificate.
    pub fn save(&self, dir: &Path, name: &str) -> Result<CredentialPaths, AuthorityError> {
        private_dir().recursive(true).create(dir).map_err(|source| io_error("creating", dir, source))?;
        let paths = CredentialPaths {
            ca: dir.join(CERTIFICATE_FILE),
            certificate: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}.key")),
        };
        let existing = fs::read(&paths.ca).ok().and_then(|text| Pem::read(&text).ok());
        if existing.is_none_or(|existing| existing.certificate_text() != self.ca) {
            write_new(&paths.ca, &self.ca, 0o644)?;
        }
        write_new(&paths.key, &self.key, 0o600)?;
        write_new(&paths.certificate, &self.chain, 0o644)?;
        Ok(paths)
    }
}

/// The hosts for a node's certificate: these addresses, and the names that HTTP clients on the same machine use.
pub fn with_local_hosts(addresses: impl IntoIterator<Item = IpAddr>) -> Vec<String> {
    let addresses = addresses.into_iter().map(|address| address.to_string());
    ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter().chain(addresses).collect()
}

/// Where a peer keeps its data unless it is given a directory: `data` in `$STARLING_CONFIG_DIR`, or else
/// `starling/peer` in `$XDG_DATA_HOME` or `~/.local/share`.
pub fn peer_directory() -> Result<PathBuf, AuthorityError> {
    match std::env::var_os(CONFIG_DIR_VARIABLE) {
        Some(dir) if !dir.is_empty() => Ok(Path::new(&dir).join("data")),
        _ => Ok(etcetera::choose_base_strategy()
            .map_err(|_| AuthorityError::NoHome)?
            .data_dir()
            .join("starling/peer")),
    }
}

/// The development CA's directory: `authority` in the [configuration directory](config_directory).
pub fn development_directory() -> Result<PathBuf, AuthorityError> {
    Ok(config_directory()?.join("authority"))
}

/// The current user's configuration directory: `$STARLING_CONFIG_DIR`, or else `starling` in
/// `$XDG_CONFIG_HOME` or `~/.config` (on Windows, in `%APPDATA%`).
pub fn config_directory() -> Result<PathBuf, AuthorityError> {
    match std::env::var_os(CONFIG_DIR_VARIABLE) {
        Some(dir) if !dir.is_empty() => Ok(PathBuf::from(dir)),
        _ => {
            let strategy =
                etcetera::base_strategy::choose_base_strategy().map_err(|_| AuthorityError::NoHome)?;
            Ok(strategy.config_dir().join("starling"))
        }
    }
}

fn leaf_params(
    identity: &Identity,
    scope: &Scope,
    hosts: &[String],
    days: i64,
) -> Result<CertificateParams, AuthorityError> {
    // A common name holds 64 bytes, which is also our limit for names. The full identity goes in the URI.
    let mut params = params(identity.name(), days)?;
    let uri = if scope.is_limited() { format!("{}/{scope}", identity.uri()) } else { identity.uri() };
    parse_scoped(&uri)?;
    params.subject_alt_names.push(SanType::URI(uri.try_into()?));
    if identity.is_node() {
        params.subject_alt_names.push(SanType::DnsName(NODE_SERVER_NAME.try_into()?));
        params.subject_alt_names.extend(CertificateParams::new(hosts)?.subject_alt_names);
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn params(common_name: &str, days: i64) -> Result<CertificateParams, AuthorityError> {
    let now = OffsetDateTime::now_utc();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = now - CLOCK_SKEW;
    params.not_after = now + Duration::days(days);
    // rcgen would derive it from the key, which a renewed certificate keeps.
    params.serial_number = Some((random_number()? >> 1).into());
    Ok(params)
}

fn random_number() -> Result<u64, AuthorityError> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(AuthorityError::Randomness)?;
    Ok(u64::from_le_bytes(bytes))
}

fn is_absent_or_empty(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Creates directories that only their owner can enter. On Windows they inherit the parent's ACL.
#[cfg_attr(not(unix), expect(unused_mut))]
fn private_dir() -> DirBuilder {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    builder
}

#[cfg_attr(not(unix), expect(unused_variables, reason = "the file inherits its directory's ACL"))]
fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), AuthorityError> {
    let write = || {
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        options.mode(mode);
        let mut file = options.write(true).create_new(true).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|source| io_error("writing", path, source))
}

fn sync_dir(dir: &Path) -> Result<(), AuthorityError> {
    // On Windows, `File::open` fails on a directory.
    if cfg!(windows) {
        return Ok(());
    }
    File::open(dir).and_then(|file| file.sync_all()).map_err(|source| io_error("syncing", dir, source))
}

fn io_error(action: &'static str, path: &Path, source: io::Error) -> AuthorityError {
    AuthorityError::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn concurrent_first_uses_create_one_ca() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("config").join("authority");
        let barrier = Barrier::new(16);
        let made: Vec<String> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..16)
                .map(|_| {
                    scope.spawn(|| {
                        barrier.wait();
                        Authority::load_or_create(&home).unwrap().certificate
                    })
                })
                .collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert!(made.iter().all(|certificate| *certificate == made[0]));
        let left: Vec<_> = fs::read_dir(home.parent().unwrap()).unwrap().collect();
        assert_eq!(left.len(), 1, "only the CA should remain: {left:?}");
        let mode = fs::metadata(home.join(KEY_FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn create_or_load_loads_a_ca_that_another_process_created() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("authority");
        let other = Authority::create("test").unwrap();
        other.save(&home).unwrap();
        assert_eq!(Authority::create_or_load(&home).unwrap().certificate, other.certificate);
    }

    #[test]
    fn certificates_from_a_reloaded_ca_verify_against_the_original() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("authority");
        let made = Authority::create("test").unwrap();
        made.save(&home).unwrap();
        let issued = Authority::load(&home).unwrap().issue_client("shop", Role::Writer).unwrap();
        let credentials = Credentials::from_pem(made.certificate_pem(), &issued.chain, &issued.key).unwrap();
        assert_eq!(*credentials.identity(), Identity::client(Role::Writer, "shop").unwrap());
    }

    #[test]
    fn save_never_overwrites_and_load_explains_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("authority");
        Authority::create("test").unwrap().save(&home).unwrap();
        assert!(Authority::create("test").unwrap().save(&home).is_err());

        fs::write(home.join(KEY_FILE), KeyPair::generate().unwrap().serialize_pem()).unwrap();
        let message = Authority::load_or_create(&home).unwrap_err().to_string();
        assert!(message.contains("does not match") && message.contains("restore"), "{message}");

        fs::remove_file(home.join(KEY_FILE)).unwrap();
        let message = Authority::load_or_create(&home).unwrap_err().to_string();
        assert!(message.contains("ca.key"), "{message}");
    }

    #[test]
    fn a_saved_certificate_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("test").unwrap();
        authority.issue_node("c", "n1").unwrap().save(dir.path(), "n1").unwrap();
        authority.issue_node("c", "n2").unwrap().save(dir.path(), "n2").unwrap();
        assert!(authority.issue_node("c", "n1").unwrap().save(dir.path(), "n1").is_err());
    }

    #[test]
    fn issue_fails_for_invalid_names() {
        let authority = Authority::create("test").unwrap();
        assert!(matches!(authority.issue_node("a/b", "n1"), Err(AuthorityError::Name(_))));
    }
}
