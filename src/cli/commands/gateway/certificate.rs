//! Announces the expiry of a gateway's certificate, in its log and its metrics.

use std::time::Duration;

use crate::args::connector::Connector;
use crate::expiry::ExpiryWarnings;

const INTERVAL: Duration = Duration::from_secs(1);

/// Never returns. The metric has the same name as on a node, so that one alert covers both.
pub(super) async fn monitor(connector: &Connector) {
    let help = "Time until the gateway's certificate or its CA expires.";
    let remaining = prometheus::register_gauge!("starling_certificate_remaining_seconds", help)
        .expect("the metric is valid and unique");
    let mut warnings = ExpiryWarnings::default();
    loop {
        remaining.set(connector.lifetime().time_left().as_secs_f64());
        warnings.check(connector.lifetime(), false);
        async_io::Timer::after(INTERVAL).await;
    }
}
