//! Runs an application's requests with bounded concurrency.

use crate::batch::{concurrency, run};
use crate::client::Client;

impl Client {
    /// Runs many requests concurrently, and returns their results in request order. Up to 64 are in flight at a
    /// time, and fewer if the values are large.
    ///
    /// Each request is routed to a replica of its own key. A batch is not atomic: some requests may fail
    /// while others take effect. To read many keys, [`get_many`](Client::get_many) is faster.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) {
    /// let carts = [("cart:7", "apple"), ("cart:8", "pear")];
    /// let written = client.batch(carts.map(|(key, value)| client.put_blind(key, value))).await;
    /// for ((key, _), result) in carts.iter().zip(written) {
    ///     if let Err(error) = result {
    ///         println!("{key}: {error}");
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn batch<R: IntoFuture>(&self, requests: impl IntoIterator<Item = R>) -> Vec<R::Output> {
        run(&self.cluster, requests).await
    }

    /// How many requests a [batch](Client::batch) would have in flight now. For callers that schedule their own.
    #[doc(hidden)]
    #[must_use]
    pub fn concurrent_requests_max(&self) -> usize {
        concurrency(&self.cluster)
    }
}
