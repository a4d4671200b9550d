//! Data shared by the tests of the documentation and of the example configuration file.

/// Settings that have no default value. They are documented in words or by an example.
pub const WITHOUT_DEFAULT: [&str; 21] = [
    "admin_token_file",
    "backup_to",
    "bare_http_addr",
    "bootstrap",
    "cluster",
    "cluster_secret",
    "cluster_secret_file",
    "encryption_key_command",
    "encryption_key_file",
    "etcd_advertise_url",
    "former_cluster_secret",
    "former_cluster_secret_file",
    "http_advertise_addr",
    "http_hosts",
    "http_origins",
    "https_addr",
    "raft_advertise_addr",
    "root_password_file",
    "seeds",
    "storage.log_dir",
    "tls_dir",
];
