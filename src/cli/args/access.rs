//! The flags that set what a client certificate or a token allows.

use starling_transport::identity::IdentityError;
use starling_transport::{Role, Scope};

use crate::failure::Failure;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AccessArgs {
    /// Client role: reader, writer or admin
    #[arg(long, default_value = "writer", value_parser = parse_role)]
    pub(crate) role: Role,
    /// Allow only keys that start with this prefix; can be repeated [default: all keys]
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefixes: Vec<String>,
}

impl AccessArgs {
    pub(crate) fn scope(&self) -> Result<Scope, Failure> {
        match self.role {
            _ if self.prefixes.is_empty() => Ok(Scope::default()),
            Role::Admin => {
                Err(Failure::Usage("an admin cannot be limited with --prefix: use --role writer".to_owned()))
            }
            Role::Reader | Role::Writer => Scope::of_prefixes(self.prefixes.clone())
                .map_err(|error| Failure::Usage(format!("--prefix: {error}"))),
        }
    }
}

fn parse_role(text: &str) -> Result<Role, IdentityError> {
    text.to_lowercase().parse()
}
