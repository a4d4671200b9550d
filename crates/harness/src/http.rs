//! A generic HTTP client.

use reqwest::ClientBuilder;

/// Returns a builder for an HTTP client. Installs a crypto provider, which `reqwest` requires even for plaintext.
pub fn http() -> ClientBuilder {
    crate::ports::raise_file_limit();
    let _ = conure_client::crypto().install_default();
    reqwest::Client::builder().http1_only().no_proxy()
}
