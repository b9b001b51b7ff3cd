//! `starling import redis://...`.

use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;
use starling_bulk::Progress;
use starling_redis::migration::{Import, Source, Summary, TlsOptions, Url};
use starling_text::to_line;

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, JobProgress};
use crate::requests::session::Session;

#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "From a Redis server")]
pub(super) struct RedisArgs {
    /// CA certificate (PEM) of a rediss:// server [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// Client certificate (PEM) for a rediss:// server
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// Client private key (PEM) for a rediss:// server
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// Name in the certificate of a rediss:// server [default: the URL's host]
    #[arg(long, value_name = "NAME")]
    source_sni: Option<String>,
    /// Do not verify a rediss:// server, so anyone on the path can read the password and change the data
    #[arg(long)]
    source_insecure: bool,
    /// Copy hashes whose fields have their own TTLs. The copies of those fields never expire
    #[arg(long)]
    drop_field_ttls: bool,
}

impl RedisArgs {
    pub(super) fn import(
        self,
        url: &str,
        prefix: String,
        connection: &ConnectionArgs,
        patience: Duration,
        as_json: bool,
    ) -> CommandResult {
        let mut url: Url = url.parse().map_err(Failure::Usage)?;
        let from_environment = std::env::var_os("REDISCLI_AUTH").filter(|password| !password.is_empty());
        url.password = url.password.or(from_environment.map(|password| password.into_vec().into()));
        if !url.has_tls
            && self != (RedisArgs { drop_field_ttls: self.drop_field_ttls, ..RedisArgs::default() })
        {
            let why = "the --source options need rediss://; redis:// would send the password and the data without TLS";
            return Err(Failure::Usage(why.to_owned()));
        }
        let tls = TlsOptions {
            ca: self.source_ca,
            identity: self.source_cert.zip(self.source_key),
            server_name: self.source_sni,
            is_insecure: self.source_insecure,
        };
        let source = Source::connect(url, &tls).map_err(Failure::Failed)?;
        let session = Session::connect(connection)?;
        let (progress, started) = (JobProgress::spinner_or_log(), Instant::now());
        let import = Import {
            client: session.client(),
            prefix: prefix.into(),
            patience,
            drops_field_ttls: self.drop_field_ttls,
            note: &|line| progress.note(line),
            status: &|text| progress.status(text),
        };
        let summary = import.run(source).map_err(Failure::Failed)?;
        drop(progress);
        output::line(&describe(&summary, started.elapsed().as_secs_f64(), as_json));
        if summary.skipped.is_empty() { Ok(()) } else { Err(Failure::AlreadyReported) }
    }
}

fn describe(summary: &Summary, seconds: f64, as_json: bool) -> String {
    let (keys, Summary { written, unchanged, vanished, skipped }) = (summary.keys(), summary);
    if as_json {
        return to_line(&json!({
            "keys": keys,
            "written": written,
            "unchanged": unchanged,
            "vanished": vanished,
            "skipped": skipped,
            "seconds": seconds,
        }));
    }
    let mut text = format!("{keys} keys, {written} written, {unchanged} unchanged in {seconds:.1} s");
    if *vanished > 0 {
        text += &format!("; {vanished} expired or were deleted meanwhile");
    }
    for (reason, count) in skipped {
        text += &format!("; {count} skipped because {reason}");
    }
    text
}
