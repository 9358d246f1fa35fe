//! `docent setup create|connect`: generates all that a production cluster on machines needs.
//! See `cluster/deploy/README.md#why-the-setup-is-generated`.

mod files;

use crate::commands::{profile, status};
use crate::error::{CliError, Result};
use crate::global_flags::{GlobalFlags, print_confirmation};
use crate::output;
use crate::profiles::{self, ClusterProfile, ProfileFile};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_runtime::disk::durable;
use docent_runtime::{Clock, SystemClock};
use docent_security::data_key::DataKey;
use docent_security::{ClusterSecret, JoinTokenOptions};
use docent_types::DAY_MS;
use docent_types::api_key::{ApiKeyKind, Role};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SECRET_FILE: &str = "secret";
const DATA_KEY_FILE: &str = "data.key";
const MACHINE_LIST_FILE: &str = "machines.toml";
const PROMETHEUS_FOLDER: &str = "prometheus";
/// The mode of the files that members read through the group of /etc/docent.
const MEMBER_FILE_MODE: u32 = 0o640;
const PRIVATE_FILE_MODE: u32 = 0o600;
const TOKEN_LIFETIME_MS: i64 = 7 * DAY_MS;
const ADMIN_KEY_NAME: &str = "operator";
const ADMIN_KEY_LIFETIME_MS: u64 = 90 * DAY_MS as u64;
/// How long `connect` waits for the members to find each other.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Subcommands of `docent setup`.
#[derive(Debug, clap::Subcommand)]
pub enum SetupCommand {
    /// Generate the secrets of a new cluster, and the settings of its machines, its proxy and Prometheus
    Create(CreateArgs),
    /// Wait for that cluster, store a new admin key in a profile, and create the keys of a backend and of Prometheus
    Connect {
        /// The directory that `docent setup create` has written; the profile gets its name
        dir: PathBuf,
    },
}

/// Arguments of `docent setup create`.
#[derive(Debug, clap::Args)]
pub struct CreateArgs {
    /// Directory to create; must not exist
    dir: PathBuf,
    /// The private IP addresses of three or five machines, each of which runs a coordinator and a node
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', required = true)]
    machines: Vec<IpAddr>,
    /// Where the nodes write daily backups: a volume that all machines mount at /var/backups/docent, or an s3:// URL
    #[arg(long, value_name = "LOCATION", value_parser = parse_backup_location)]
    backups: Option<String>,
    /// The host name under which pages call Docent; nginx on each machine then serves it
    #[arg(long, value_name = "NAME", requires_all = ["certificate", "certificate_key"], value_parser = parse_host_name)]
    public_name: Option<String>,
    /// A certificate for that name which browsers trust, as PEM, followed by any intermediate ones
    #[arg(long, value_name = "FILE", requires = "public_name")]
    certificate: Option<PathBuf>,
    /// The certificate's private key, as PEM
    #[arg(long, value_name = "FILE", requires = "public_name")]
    certificate_key: Option<PathBuf>,
}

/// What `connect` needs to know of the arguments of `create`.
#[derive(Serialize, Deserialize)]
struct MachineList {
    machines: Vec<IpAddr>,
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &SetupCommand) -> Result<()> {
    match command {
        SetupCommand::Create(args) => create(flags, args),
        SetupCommand::Connect { dir } => connect(flags, dir).await,
    }
}

/// The name goes into nginx's configuration unquoted.
fn parse_host_name(text: &str) -> Result<String, String> {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if text.len() > 253 || !text.split('.').all(is_label) {
        return Err("give a host name such as docent.shop.example, without a scheme or a port".to_owned());
    }
    Ok(text.to_owned())
}

fn parse_backup_location(text: &str) -> Result<String, String> {
    if !text.starts_with("s3://") && !Path::new(text).starts_with(files::BACKUP_MOUNT) {
        return Err(format!("the nodes may write only to {}, or to an s3:// URL", files::BACKUP_MOUNT));
    }
    Ok(text.to_owned())
}

fn check_machines(machines: &[IpAddr]) -> Result<()> {
    if ![3, 5].contains(&machines.len()) {
        let message = format!("--machines needs three or five addresses, but has {}", machines.len());
        return Err(CliError::usage(message).with_hint("add further nodes later; `docent up` runs on one machine"));
    }
    let mut seen = BTreeSet::new();
    for address in machines {
        if address.is_loopback() || address.is_unspecified() || address.is_multicast() {
            return Err(CliError::usage(format!("--machines: the other machines cannot reach {address}")));
        }
        if !seen.insert(address) {
            return Err(CliError::usage(format!("--machines has {address} twice")));
        }
    }
    Ok(())
}

/// Returns the name of the directory, which `connect` gives to the profile.
fn profile_name(dir: &Path) -> Result<String> {
    let path = std::path::absolute(dir).map_err(|error| CliError::io("find", dir, &error))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    profile::check_name(&name).map_err(|error| error.with_hint("the profile is named after the directory"))?;
    Ok(name)
}

fn create(flags: &GlobalFlags, args: &CreateArgs) -> Result<()> {
    check_machines(&args.machines)?;
    profile_name(&args.dir)?;
    // The directory is never reused, because a cluster may depend on the secrets in it.
    create_private_dir(&args.dir)?;
    if let Err(error) = write_files(args) {
        drop(std::fs::remove_dir_all(&args.dir));
        return Err(error);
    }

    let dir = args.dir.display();
    print_confirmation(
        flags,
        &format!(
            "wrote {dir}. Within a week, copy the files in {dir}/ADDRESS to /etc/docent on each machine, start the \
             members, and run `docent setup connect {dir}`"
        ),
    );
    if args.backups.is_none() {
        output::print_note("without --backups, the cluster takes no backups");
    }
    if args.public_name.is_none() {
        output::print_note("without --public-name, there is no proxy, and only your backend can call the cluster");
    }
    Ok(())
}

fn write_files(args: &CreateArgs) -> Result<()> {
    let secret_path = args.dir.join(SECRET_FILE);
    let data_key_path = args.dir.join(DATA_KEY_FILE);
    ClusterSecret::create(&secret_path)?;
    DataKey::create(&data_key_path)?;
    let secret = ClusterSecret::read(&secret_path)?;
    let ca = secret.authorities_pem();
    let machine_list = toml::to_string(&MachineList { machines: args.machines.clone() });
    let machine_list = machine_list.map_err(|error| CliError::failed(error.to_string()))?;
    write_file(&args.dir.join(MACHINE_LIST_FILE), &machine_list, PRIVATE_FILE_MODE)?;
    write_file(&args.dir.join("ca.pem"), &ca, PRIVATE_FILE_MODE)?;

    let expires_ms = Some(SystemClock::default().now_ms() + TOKEN_LIFETIME_MS);
    for (index, address) in args.machines.iter().enumerate() {
        let token = secret.create_token(JoinTokenOptions { is_reusable: false, expires_ms })?;
        let member_files = [
            ("coordinator.toml", files::coordinator_settings(&args.machines, index, args.backups.is_some())),
            ("node.toml", files::node_settings(&args.machines, index, args.backups.as_deref())),
            (SECRET_FILE, read_file(&secret_path)?),
            (DATA_KEY_FILE, read_file(&data_key_path)?),
            ("token", format!("{token}\n")),
            ("ca.pem", ca.clone()),
        ];
        let dir = args.dir.join(address.to_string());
        create_private_dir(&dir)?;
        for (name, text) in member_files {
            write_file(&dir.join(name), &text, MEMBER_FILE_MODE)?;
        }
        if let (Some(name), Some(certificate), Some(key)) =
            (&args.public_name, &args.certificate, &args.certificate_key)
        {
            write_file(&dir.join("nginx.conf"), &files::nginx_configuration(&args.machines, name), PRIVATE_FILE_MODE)?;
            write_file(&dir.join("public.crt"), &read_pem(certificate, "CERTIFICATE")?, PRIVATE_FILE_MODE)?;
            write_file(&dir.join("public.key"), &read_pem(key, "PRIVATE KEY")?, PRIVATE_FILE_MODE)?;
        }
    }

    let dir = args.dir.join(PROMETHEUS_FOLDER);
    create_private_dir(&dir)?;
    write_file(&dir.join("prometheus.yml"), &files::prometheus_configuration(&args.machines), PRIVATE_FILE_MODE)?;
    write_file(&dir.join("alerts.yml"), files::ALERT_RULES, PRIVATE_FILE_MODE)?;
    write_file(&dir.join("docent-ca.pem"), &ca, PRIVATE_FILE_MODE)?;
    durable::sync_all_names(&args.dir).map_err(|error| CliError::io("write", &args.dir, &error))
}

fn create_private_dir(path: &Path) -> Result<()> {
    DirBuilder::new().mode(0o700).create(path).map_err(|error| CliError::io("create", path, &error))
}

fn read_file(path: &Path) -> Result<String> {
    crate::settings_file::read(path).map_err(|error| CliError::usage(error.to_string()))
}

/// Reads a file that must have a PEM block whose label ends with `label`.
fn read_pem(path: &Path, label: &str) -> Result<String> {
    let text = read_file(path)?;
    if !text.contains(&format!("{label}-----")) {
        return Err(CliError::usage(format!("{} holds no {} in PEM format", path.display(), label.to_lowercase())));
    }
    Ok(text)
}

/// Writes a new file with exactly this mode, whatever the umask is, because `scp` passes the mode on.
fn write_file(path: &Path, text: &str, mode: u32) -> Result<()> {
    let written = OpenOptions::new().write(true).create_new(true).mode(mode).open(path).and_then(|mut file| {
        file.set_permissions(PermissionsExt::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.map_err(|error| CliError::io("write", path, &error))
}

async fn connect(flags: &GlobalFlags, dir: &Path) -> Result<()> {
    let name = profile_name(dir)?;
    let list_path = dir.join(MACHINE_LIST_FILE);
    let list: MachineList = toml::from_str(&read_file(&list_path)?)
        .map_err(|error| CliError::usage(format!("{} is malformed: {error}", list_path.display())))?;
    let secret = ClusterSecret::read(&dir.join(SECRET_FILE))?;
    let nodes = files::query_addresses(&list.machines).iter().map(|address| format!("https://{address}")).collect();
    let bootstrap =
        ClusterProfile { nodes, ca: Some(secret.authorities_pem()), key: Some(secret.bootstrap_key().reveal()) };
    let previous = ProfileFile::read()?.profiles.remove(&name);
    if previous.as_ref().is_some_and(|profile| profile.ca != bootstrap.ca) {
        let error = CliError::usage(format!("profile {name} has the CA of another cluster"));
        return Err(error.with_hint(format!("rename the directory, or run `docent profile remove {name}`")));
    }

    let cluster = flags.client_for(bootstrap.clone(), None)?;
    status::wait_until_ready(&cluster, READY_TIMEOUT).await?;
    let service_keys = [
        ("backend", dir.join("backend.key"), [Role::Ingest, Role::Query, Role::Catalog].as_slice()),
        ("prometheus", dir.join(PROMETHEUS_FOLDER).join("docent-metrics.key"), [Role::Metrics].as_slice()),
    ];
    for (key_name, path, roles) in service_keys {
        // A later run only renews the admin key, because the others may be in use.
        if !path.exists() {
            let key = create_key(&cluster, key_name, roles, None).await?;
            profiles::replace(&path, &key).map_err(|error| CliError::io("write", &path, &error))?;
            output::print_note(format!("wrote the key {key_name} to {}", path.display()));
        }
    }

    let admin_key = create_key(&cluster, ADMIN_KEY_NAME, &[Role::Admin], Some(ADMIN_KEY_LIFETIME_MS)).await?;
    ProfileFile::update(|file| {
        file.profiles.insert(name.clone(), ClusterProfile { key: Some(admin_key), ..bootstrap });
        file.current = Some(name.clone());
        Ok(())
    })?;
    if let Some(key) = previous.and_then(|profile| profile.key) {
        revoke_replaced_key(&cluster, &key).await?;
    }
    let text = format!("the cluster is ready; commands now use profile {name}, with an admin key for 90 days");
    print_confirmation(flags, &text);
    Ok(())
}

/// Revokes a key if an earlier run has created it. Any other key in the profile may also be in use elsewhere.
async fn revoke_replaced_key(cluster: &ClusterClient, key: &str) -> Result<()> {
    let key_id = profile::key_id(key);
    let keys = cluster.call_idempotent(GrpcClient::list_keys, v1::ListKeysRequest {}).await?.keys;
    if keys.iter().any(|key| key.id == key_id && key.name == ADMIN_KEY_NAME) {
        cluster.call_idempotent(GrpcClient::revoke_key, v1::RevokeKeyRequest { key_id: key_id.clone() }).await?;
        output::print_note(format!("revoked the previous admin key, {key_id}"));
    }
    Ok(())
}

async fn create_key(cluster: &ClusterClient, name: &str, roles: &[Role], expires_in_ms: Option<u64>) -> Result<String> {
    let request = v1::CreateKeyRequest {
        name: name.to_owned(),
        kind: ApiKeyKind::Secret.name().to_owned(),
        roles: roles.iter().map(|role| role.name().to_owned()).collect(),
        expires_in_ms,
        ..Default::default()
    };
    Ok(cluster.call_at_most_once(GrpcClient::create_key, request).await?.secret)
}
