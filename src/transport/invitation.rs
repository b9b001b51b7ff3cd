//! Invitations: how a new peer or client gets its key into the [access list](crate::access), with nothing but one line of
//! text.
//!
//! ```text
//! newcomer                                        inviter, on any peer's machine
//!    │ ◀─────────── TLS: a key made for this invitation ── │  the newcomer checks its fingerprint
//!    │ ── the secret, a public key, a name ──────────────▶ │  the inviter checks the secret, and has the key listed
//!    │ ◀──────────── the CA's certificate, the peers' keys │  or the reason for a refusal
//! ```
//!
//! The text pins a key of its own, because the CA's fingerprint would let any member pose as the inviter. The first
//! welcome binds the invitation to the newcomer's key, and is repeated to that key if a reply is lost.

mod inviter;
mod newcomer;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use data_encoding::BASE32_NOPAD;
use serde::{Deserialize, Serialize};
use starling_core::access::{AccessList, Grant};
use starling_core::id::{ClusterId, NodeId};
use thiserror::Error;

pub use self::inviter::{Applicant, Inviter};
pub use self::newcomer::{InviterConnection, JoinError};

/// The default UDP port of `starling invite`.
pub const PORT_DEFAULT: u16 = 7_399;

/// The ALPN name of the exchange.
pub const ALPN: &[u8] = b"starling-invite/3";

/// The start of every invitation's text. Its number is the version of the format.
const PREFIX: &str = "starling1-";

/// More addresses would make the text too long for a chat message.
pub const ADDRESSES_MAX: usize = 4;

const CHECKSUM_BYTES: usize = 3;

/// Texts may be longer than an invitation, for example the whole command that `starling invite` prints.
pub const TEXT_BYTES_MAX: usize = 64 << 10;

const REQUEST_BYTES_MAX: usize = 64 << 10;
const REPLY_BYTES_MAX: usize = 16 << 20;

/// The code with which a newcomer closes the connection once it has stored its welcome.
const SAVED: u32 = 1;

/// The time limit for a handshake or for both messages.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The first half of the BLAKE3 hash of a public key.
type Fingerprint = [u8; 16];

/// Where an inviter waits, and how it and the newcomer recognise each other. `Debug` hides the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    secret: [u8; 16],
    fingerprint: Fingerprint,
    port: u16,
    hosts: Vec<IpAddr>,
}

/// A text is not an invitation. The messages never quote it, because it may contain the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadInvitation {
    #[error("this is not an invitation: `starling invite` prints one, which begins with {PREFIX}")]
    Missing,
    #[error("the invitation is truncated or mistyped: copy all of the line that `starling invite` printed")]
    Corrupt,
}

/// A newcomer's description of itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Application {
    /// A client leaves the other fields empty.
    pub is_client: bool,
    /// The name that it must have, because of `--name` or its data.
    pub name: Option<String>,
    /// The name that it would like otherwise.
    pub default_name: String,
    /// The name of the cluster that it must join, if it is configured for one.
    pub cluster: Option<String>,
    /// The cluster and the node that its data belongs to, if it has any.
    pub stored_ids: Option<(ClusterId, NodeId)>,
}

/// Everything that a newcomer needs in order to connect. None of it is secret: the CA's key reaches a peer later, over a
/// link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The CA's certificate, as PEM.
    pub ca: String,
    /// The newcomer's entry in the access list.
    pub grant: Grant,
    /// The entries about peers.
    pub peers: AccessList,
    /// The addresses of some peers.
    pub seeds: Vec<SocketAddr>,
    /// The inviting peer's host names and forwarded addresses, as `HOST:PORT`. The newcomer keeps them for good.
    pub given: Vec<String>,
    /// Whether a member already has the name, so that a newcomer without data must recover that member.
    pub is_member: bool,
}

#[derive(Serialize, Deserialize)]
struct Request {
    secret: [u8; 16],
    /// A certificate signing request (PKCS #10). The inviter uses only its public key.
    signing_request: Vec<u8>,
    application: Application,
}

/// A welcome, or the reason for a refusal.
type Reply = Result<Welcome, String>;

impl Invitation {
    /// The text to pass to the newcomer. It contains the secret.
    ///
    /// After the prefix comes base32, which chat programs leave alone: the secret, the fingerprint, the port,
    /// each host's length and address, and a checksum.
    #[must_use]
    pub fn text(&self) -> String {
        let mut bytes = [&self.secret[..], &self.fingerprint, &self.port.to_be_bytes()].concat();
        for host in &self.hosts {
            match host {
                IpAddr::V4(ip) => bytes.extend([4].iter().chain(&ip.octets())),
                IpAddr::V6(ip) => bytes.extend([16].iter().chain(&ip.octets())),
            }
        }
        bytes.extend(truncated_hash::<CHECKSUM_BYTES>(&bytes));
        format!("{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }

    /// Identifies the invitation without revealing its secret.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.fingerprint))
    }

    /// The inviter's addresses, in order of preference.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.hosts.iter().map(|host| SocketAddr::new(*host, self.port))
    }

    fn decode(bytes: &[u8]) -> Option<Invitation> {
        let (bytes, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (&secret, rest) = bytes.split_first_chunk().filter(|_| truncated_hash(bytes) == *checksum)?;
        let (&fingerprint, rest) = rest.split_first_chunk()?;
        let (&port, mut rest) = rest.split_first_chunk()?;
        let mut hosts = Vec::new();
        while let Some((&length, after)) = rest.split_first() {
            let host;
            (host, rest) = after.split_at_checked(length.into())?;
            let v4 = <[u8; 4]>::try_from(host).map(IpAddr::from);
            hosts.push(v4.or(<[u8; 16]>::try_from(host).map(IpAddr::from)).ok()?);
        }
        let port = u16::from_be_bytes(port);
        (1..=ADDRESSES_MAX).contains(&hosts.len()).then_some(Invitation { secret, fingerprint, port, hosts })
    }
}

impl FromStr for Invitation {
    type Err = BadInvitation;

    /// Finds the invitation in a text. Ignores case, line wrapping, and the zero bytes of UTF-16.
    fn from_str(text: &str) -> Result<Invitation, BadInvitation> {
        let text = text.chars().take(TEXT_BYTES_MAX).filter(|c| !c.is_whitespace() && *c != '\0');
        let text = String::from_iter(text).to_ascii_uppercase();
        let (_, rest) = text.rsplit_once(&PREFIX.to_ascii_uppercase()).ok_or(BadInvitation::Missing)?;
        let code = Vec::from_iter(rest.bytes().take_while(u8::is_ascii_alphanumeric));
        // Words may follow, so the checksum decides where the invitation ends.
        let longest = BASE32_NOPAD.encode_len(34 + 17 * ADDRESSES_MAX + CHECKSUM_BYTES);
        let mut candidates = (1..=code.len().min(longest)).rev().map(|end| BASE32_NOPAD.decode(&code[..end]));
        candidates.find_map(|bytes| Invitation::decode(&bytes.ok()?)).ok_or(BadInvitation::Corrupt)
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitation").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// Whether a text seems to contain an invitation, so that it must not be shown.
#[must_use]
pub fn holds_invitation(text: &str) -> bool {
    text.split(PREFIX).skip(1).any(|rest| rest.bytes().take_while(u8::is_ascii_alphanumeric).count() >= 26)
}

fn truncated_hash<const BYTES: usize>(bytes: &[u8]) -> [u8; BYTES] {
    let mut hash = [0; BYTES];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut hash);
    hash
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    starling_core::codec::encode_named_into(message, &mut bytes);
    bytes
}
