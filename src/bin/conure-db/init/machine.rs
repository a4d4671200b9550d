//! One machine of a cluster, and its settings file.

use std::net::IpAddr;
use std::path::PathBuf;

use conure_base::config::{Cli, Config, HostPort, mask_credentials};
use conuredb::os::profile::Profile;
use serde::{Deserialize, Serialize};

use super::InitError;
use super::settings_text::SettingsText;
use crate::cert::{self, Subject, read_if_exists};

#[derive(clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ports {
    /// Port for other nodes [default: 7001]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    raft_port: Option<u16>,
    /// Port for clients [default: 8443]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    https_port: Option<u16>,
    /// Port for plain HTTP, on loopback only [default: 8081]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Serve the etcd API to other machines on this port, with TLS [default: only 127.0.0.1:2379]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    etcd_port: Option<u16>,
}

impl Ports {
    pub fn raft(&self) -> u16 {
        self.raft_port.unwrap_or(7_001)
    }

    /// Takes the ports that were not given from `defaults`.
    pub fn or(&self, defaults: &Ports) -> Ports {
        Ports {
            raft_port: self.raft_port.or(defaults.raft_port),
            https_port: self.https_port.or(defaults.https_port),
            http_port: self.http_port.or(defaults.http_port),
            etcd_port: self.etcd_port.or(defaults.etcd_port),
        }
    }
}

pub struct Machine {
    pub name: String,
    host: String,
}

impl Machine {
    /// Parses arguments of the form `[NAME=]HOST`, which commas may separate too.
    pub fn parse_all(arguments: &[String]) -> Result<Vec<Machine>, InitError> {
        let mut machines: Vec<Machine> = Vec::new();
        for argument in arguments.iter().flat_map(|list| list.trim_end_matches(',').split(',')) {
            let machine = Machine::parse(argument.trim())?;
            if machines.iter().any(|other| other.host == machine.host) {
                return Err(InitError::Duplicate { what: "host", value: machine.host });
            }
            // File names may ignore case.
            if machines.iter().any(|other| other.name.eq_ignore_ascii_case(&machine.name)) {
                return Err(InitError::Duplicate { what: "name", value: machine.name });
            }
            machines.push(machine);
        }
        Ok(machines)
    }

    fn parse(argument: &str) -> Result<Machine, InitError> {
        let (name, host) =
            argument.split_once('=').map_or((None, argument), |(name, host)| (Some(name), host));
        let host = mask_credentials(host.trim_matches(['[', ']', '.'])).to_ascii_lowercase();
        // The host is checked first, because the default name is derived from it.
        cert::check_names("node", Subject::Node, std::slice::from_ref(&host))?;
        let name = match (name, host.parse::<IpAddr>()) {
            (Some(name), _) => name.to_owned(),
            (None, Ok(_)) => host.replace(':', "-"),
            (None, Err(_)) => host.split('.').next().unwrap_or_default().to_owned(),
        };
        cert::check_names(&name, Subject::Node, &[])?;
        Ok(Machine { name, host })
    }

    pub fn raft_address(&self, ports: &Ports) -> HostPort {
        HostPort { host: self.host.clone(), port: ports.raft() }
    }

    /// Returns the machine's settings, with an empty section `tls`. Those in `shared` take precedence.
    pub fn settings(
        &self,
        ports: &Ports,
        cluster: &[HostPort],
        shared: &SettingsText,
    ) -> SettingsText {
        let address = self.raft_address(ports);
        // Nodes at 127.0.0.1, 127.0.0.2 and so on share a machine, so each listens on its own address.
        let (public, local) =
            if address.is_loopback() { (&*self.host, &*self.host) } else { ("", "127.0.0.1") };
        let at = |host: &str, port: u16| HostPort { host: host.to_owned(), port }.to_string();
        let mut text = SettingsText::new(&format!(
            "# The ConureDB node at {}. Start it with `conure-db --config FILE`.\n# This file holds secrets; keep it private.\n",
            self.host
        ));
        text.set("node_id", &self.name);
        text.set("raft_addr", &at(public, ports.raft()));
        text.set("raft_advertise_addr", &address.to_string());
        text.set("https_addr", &at(public, ports.https_port.unwrap_or(8_443)));
        text.set("http_addr", &at(local, ports.http_port.unwrap_or(8_081)));
        ports.etcd_port.iter().for_each(|port| text.set("etcd_addr", &at(public, *port)));
        text.set("cluster", &Vec::from_iter(cluster.iter().map(HostPort::to_string)).join(","));
        text.append(shared);
        text.set_section(
            "tls",
            &["ca", "certificate", "key"].map(|key| (key, "not issued yet".to_owned())),
        );
        text
    }
}

/// A settings file that a node would accept.
pub struct MachineFile {
    pub path: PathBuf,
    pub text: SettingsText,
    pub config: Config,
}

impl MachineFile {
    pub fn new(text: SettingsText, path: PathBuf) -> Result<MachineFile, InitError> {
        let config = Config::from_layers(
            Some((&path.to_string_lossy(), text.as_str())),
            [],
            &Cli::default(),
        )?;
        if config.tls_file().is_none() {
            return Err(InitError::NoCertificate(path));
        }
        Ok(MachineFile { path, text, config })
    }

    /// Issues a new certificate, and returns its expiry date.
    pub fn certify(&mut self, profile: &Profile) -> Result<String, InitError> {
        let config = &self.config;
        let mut hosts = vec![config.raft_advertise().host, config.http_advertise().at.host];
        hosts.extend(config.etcd_advertise().map(|url| url.at.host));
        hosts.extend(config.http_hosts.iter().map(ToString::to_string).filter(|host| host != "*"));
        let issued = cert::sign(&profile.dir, &config.node_id, Subject::Node, &hosts)?;
        self.set_tls(issued.certificate, issued.key, profile)?;
        Ok(issued.expiry_date)
    }

    /// Replaces the section `tls` with this certificate, and with the CAs and revocations of `profile`.
    pub fn set_tls(
        &mut self,
        certificate: String,
        key: String,
        profile: &Profile,
    ) -> Result<(), InitError> {
        let (ca, crl) =
            (read_if_exists(&profile.ca())?, read_if_exists(&profile.dir.join("crl.pem"))?);
        self.text.set_section(
            "tls",
            &[("ca", ca), ("certificate", certificate), ("key", key), ("crl", crl)],
        );
        Ok(())
    }
}
