//! Announces the expiry of a gateway's certificate, in its log and its metrics.

use std::time::Duration;

use starling_transport::validity::Lifetime;

use crate::expiry::ExpiryWarnings;
use crate::requests::session::Session;

const INTERVAL: Duration = Duration::from_secs(1);

/// Never returns. The metric has the same name as on a node, so that one alert covers both.
pub(super) async fn monitor(sessions: &[Session]) {
    let help = "Time until a certificate that the gateway uses, or its CA, expires.";
    let remaining = prometheus::register_gauge!("starling_certificate_remaining_seconds", help)
        .expect("the metric is valid and unique");
    let mut warnings = ExpiryWarnings::default();
    loop {
        let lifetimes = sessions.iter().filter_map(|session| session.client().credentials_lifetime());
        if let Some(lifetime) = lifetimes.min_by_key(Lifetime::time_left) {
            remaining.set(lifetime.time_left().as_secs_f64());
            warnings.check(lifetime, false);
        }
        async_io::Timer::after(INTERVAL).await;
    }
}
