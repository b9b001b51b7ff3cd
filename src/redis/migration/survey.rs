//! Finds out from a server's `INFO` what an import would miss.

use crate::resp::Reply;

/// A primary pings its replicas every 10 s by default. They report their link as up for 60 s, or for `repl-timeout`.
const PRIMARY_SILENCE_MAX_SECONDS: i64 = 25;

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The size of the database, if the server reports it.
    pub(super) keys: Option<u64>,
    pub(super) warnings: Vec<String>,
}

impl Survey {
    /// Fails if the server's data may be stale.
    pub(super) fn of(info: &Reply, database: u8) -> Result<Survey, String> {
        let mut survey = Survey::default();
        let Reply::Bulk(info) = info else {
            survey.warn(
                "the server refused INFO, so the import cannot detect other databases or shards, or a stale replica; \
                 allow the user +info",
            );
            return Ok(survey);
        };
        let info = String::from_utf8_lossy(info);
        let fields = || info.lines().filter_map(|line| line.split_once(':'));
        let field = |wanted| fields().find_map(|(name, value)| (name == wanted).then_some(value));
        if let Some(link) = field("master_link_status") {
            let silence =
                field("master_last_io_seconds_ago").and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
            if link == "down" || silence > PRIMARY_SILENCE_MAX_SECONDS {
                let why = match link {
                    "down" => "has lost its primary".to_owned(),
                    _ => format!("has not heard from its primary for {silence} s"),
                };
                return Err(format!(
                    "the server is a replica that {why}, so its data may be stale; import from the primary, or promote \
                     this server with REPLICAOF NO ONE"
                ));
            }
            survey.warn("the server is a replica, so its data may be stale; for the final copy, import from the primary");
        }
        if fields().any(|field| {
            matches!(field, ("cluster_enabled", "1") | ("redis_mode" | "server_mode", "cluster"))
        }) {
            survey.warn(
                "this server is one shard of a Redis Cluster; repeat the import for each of its primaries",
            );
        }
        for (name, counts) in fields() {
            if let Some(number) = name.strip_prefix("db").and_then(|number| number.parse().ok()) {
                survey.add_database(number, counts, number == u64::from(database));
            }
        }
        Ok(survey)
    }

    /// `counts` has the form `keys=12,expires=3`.
    fn add_database(&mut self, number: u64, counts: &str, is_imported: bool) {
        let count = |name| counts.split(',').find_map(|count| count.strip_prefix(name)?.parse::<u64>().ok());
        if is_imported {
            self.keys = count("keys=");
        } else if let Some(keys @ 1..) = count("keys=") {
            self.warn(format!(
                "database {number} has {keys} keys too; to import them, end the URL in /{number}"
            ));
        }
    }

    fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_shards_and_other_databases_cause_warnings() {
        let warnings = |info: &str| Survey::of(&Reply::text(info), 0).unwrap().warnings;
        assert!(warnings("role:master\r\ncluster_enabled:0\r\ndb0:keys=5,subexpiry=0\r\n").is_empty());
        for (info, expected) in [
            ("master_link_status:up\r\nmaster_last_io_seconds_ago:9\r\n", "may be stale"),
            ("redis_mode:cluster\r\ncluster_enabled:1\r\n", "one shard"),
            ("db1:keys=5,expires=0,avg_ttl=0,subexpiry=2\r\n", "database 1 has 5 keys"),
        ] {
            assert!(matches!(&warnings(info)[..], [only] if only.contains(expected)), "{info}");
        }
    }

    #[test]
    fn replica_of_a_silent_primary_is_refused() {
        let info = Reply::text("master_link_status:up\r\nmaster_last_io_seconds_ago:40\r\n");
        assert!(Survey::of(&info, 0).unwrap_err().contains("for 40 s"));
    }
}
