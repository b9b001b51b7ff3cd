//! Parses the paths that commands create. `s3://bucket` must not become a local directory named `s3:`.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

pub(crate) fn local_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(check)
}

/// For a command that takes `-` for standard output.
pub(crate) fn local_path_or_dash() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| if path.as_os_str() == "-" { Ok(path) } else { check(path) })
}

pub(crate) fn check(path: PathBuf) -> Result<PathBuf, String> {
    let text = path.to_string_lossy();
    if text == "-" {
        Err("this must be a file or directory, not standard input or output; for one named -, write ./-"
            .to_owned())
    } else if text.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/')) {
        Err("this must be a local path, not a URL; copy files to or from remote storage with a tool such as rclone".to_owned())
    } else {
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::Cli;

    #[test]
    fn commands_refuse_to_create_a_url_or_a_dash() {
        let commands = "backup, restore, init, export, get k --file, watch --cursor-file, import f --resume, lab --dir, \
                        soak --dir, node --data, token add a --file, cert authority --dir, sim --trace, \
                        sim --scale 10 --plot, cert client --authority a --name a --out";
        for command in commands.split(", ") {
            let parses = |path| Cli::try_parse_from(format!("starling {command} {path}").split(' ')).is_ok();
            assert_eq!(
                ["./s3://a", "s3://a", "-"].map(parses),
                [true, false, command == "export"],
                "{command}"
            );
        }
    }
}
