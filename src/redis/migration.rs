//! Moves keys between a Redis server and a cluster, with their types and TTLs.

mod export;
mod import;
mod source;
mod survey;
mod tls;
mod url;

use bytes::{Bytes, BytesMut};

pub use self::export::Export;
pub use self::import::{Import, Summary};
pub use self::source::Source;
pub use self::tls::TlsOptions;
pub use self::url::Url;
use crate::resp::{Protocol, Reply};

fn encode_command(name: &'static str, arguments: impl IntoIterator<Item = Bytes>, output: &mut BytesMut) {
    Reply::array([name.into()].into_iter().chain(arguments)).encode(Protocol::Resp2, output);
}
