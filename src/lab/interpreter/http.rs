//! The lab's `http` command, which prints what an HTTP client needs to reach the nodes.

use futures_lite::future::block_on;
use starling_client::Name;

use crate::cluster::Lab;

/// Shell variable assignments for the token, the CA certificate and the URLs of the nodes that respond.
pub(super) fn describe(lab: &mut Lab, token: &str) -> Vec<String> {
    let ca = lab.record().environment().1.join("authority/ca.pem");
    let mut lines =
        vec![format!("TOKEN={token}"), format!("CA={}", shell_words::quote(&ca.to_string_lossy()))];
    for (name, address) in lab.record().names().into_iter().zip(lab.record().addresses()) {
        if let Some(url) = url_of(lab, &name) {
            let variable = name.to_uppercase().replace(['-', '.'], "_");
            lines.push(format!("{variable}={url} {variable}_H3=https://{address}"));
        }
    }
    lines.push(r#"# curl --oauth2-bearer "$TOKEN" -X PUT -d apple "$N1/v1/value?key=fruit""#.to_owned());
    lines
}

fn url_of(lab: &mut Lab, name: &str) -> Option<String> {
    let client = lab.client(name).ok()?;
    block_on(client.settings(&Name::new(name).ok()?)).ok()?.http_urls.pop()
}
