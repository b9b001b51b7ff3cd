//! `starling cert`: CAs and certificates for production clusters.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use starling_transport::authority::{Authority, Issued};

use super::init::load_authority;
use crate::args::access::AccessArgs;
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output;

/// Create a certificate authority (CA) and issue certificates
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`starling init` does all of this for a new cluster. Create one certificate authority (CA) per cluster, and keep its private key off the nodes. Give each node \
and client the three files that were issued for it. None of this is needed on a single machine, where the \
first node or lab creates a development CA.

Examples:
  starling cert authority --dir ./authority --name prod
  starling cert node --authority ./authority --cluster prod --name n1 \\
      --out ./certs
  starling cert client --authority ./authority --name app --role writer \\
      --out ./certs
  starling node --data ./n1 --cluster prod --name n1 \\
      --ca certs/ca.pem --cert certs/n1.pem --key certs/n1.key")]
pub(crate) struct CertArgs {
    #[command(subcommand)]
    what: CertCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CertCommand {
    /// Create a new certificate authority (CA)
    Authority {
        /// New directory in which to store the CA
        #[arg(long, value_name = "DIR", value_parser = local_path())]
        dir: PathBuf,
        /// Display name of the CA
        #[arg(long, default_value = "starling")]
        name: String,
    },
    /// Issue a node certificate
    Node {
        /// Directory of the CA
        #[arg(long, value_name = "DIR")]
        authority: PathBuf,
        /// Cluster name, as in `starling node --cluster`
        #[arg(long, default_value = starling_server::config::CLUSTER_DEFAULT)]
        cluster: String,
        /// Node name, as in `starling node --name`
        #[arg(long)]
        name: String,
        /// Host names and IP addresses that HTTP clients use to reach the node
        #[arg(long = "host", value_name = "HOST,..", value_delimiter = ',', value_parser = parse_host)]
        hosts: Vec<String>,
        /// Output directory for ca.pem, NAME.pem and NAME.key
        #[arg(long, value_name = "DIR", default_value = ".", value_parser = local_path())]
        out: PathBuf,
        /// Validity period, in days [default: 730]
        #[arg(long, value_parser = clap::value_parser!(i64).range(1..=36_500))]
        days: Option<i64>,
    },
    /// Issue a client certificate
    Client {
        /// Directory of the CA
        #[arg(long, value_name = "DIR")]
        authority: PathBuf,
        /// Client name
        #[arg(long)]
        name: String,
        #[command(flatten)]
        access: AccessArgs,
        /// Output directory for ca.pem, NAME.pem and NAME.key
        #[arg(long, value_name = "DIR", default_value = ".", value_parser = local_path())]
        out: PathBuf,
        /// Validity period, in days [default: 730]
        #[arg(long, value_parser = clap::value_parser!(i64).range(1..=36_500))]
        days: Option<i64>,
    },
}

pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if host.parse::<IpAddr>().is_ok() || host.strip_prefix("*.").unwrap_or(&host).split('.').all(is_label) {
        return Ok(host);
    }
    Err("expected an IP address or an ASCII host name such as db1.example, without a scheme or port"
        .to_owned())
}

impl CertArgs {
    pub(crate) fn run(self) -> CommandResult {
        let load = |dir: &PathBuf, days: Option<i64>| -> Result<Authority, Failure> {
            let authority = load_authority(dir)?;
            Ok(match days {
                Some(days) => authority.issuing_for_days(days),
                None => authority,
            })
        };
        match self.what {
            CertCommand::Authority { dir, name } => {
                let authority = Authority::create(&name).map_err(Failure::failed)?;
                authority.save(&dir).map_err(Failure::failed)?;
                output::line(&format!(
                    "created the CA {name} in {}; keep its private key off the nodes",
                    dir.display()
                ));
            }
            CertCommand::Node { authority, cluster, name, hosts, out, days } => {
                let authority = load(&authority, days)?.issuing_for_hosts(hosts);
                let issued = authority.issue_node(&cluster, &name).map_err(Failure::failed)?;
                save(&issued, &out, &name)?;
            }
            CertCommand::Client { authority, name, access, out, days } => {
                let issued = load(&authority, days)?
                    .issue_scoped_client(&name, access.role, &access.scope()?)
                    .map_err(Failure::failed)?;
                save(&issued, &out, &name)?;
            }
        }
        Ok(())
    }
}

/// Saves the CA certificate, the certificate and the key, and prints the flags that refer to them.
fn save(issued: &Issued, out: &Path, name: &str) -> CommandResult {
    let lifetime = issued.credentials().map_err(Failure::failed)?.lifetime();
    let paths = issued.save(out, name).map_err(Failure::failed)?;
    output::line(&format!(
        "--ca {} --cert {} --key {}",
        paths.ca.display(),
        paths.certificate.display(),
        paths.key.display()
    ));
    if lifetime.ends_with_authority() {
        eprintln!("starling: the certificate expires together with its CA, at {}", lifetime.end());
    }
    Ok(())
}
