//! Tests imports, exports and backups in a bucket.
//!
//! `make test-long` runs them against the small server in `fake_s3`. `make test-s3` runs the same tests, and the ignored
//! ones, against a real server, whose address it passes in `DOCENT_TEST_S3_ENDPOINT`.

mod backups;
mod fake_s3;
mod files;
mod guide;
mod http;
mod proxy;
mod tables;

use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_object_storage::{Bucket, FilePurpose, FileWriter, FolderEntry, Location};
use proxy::FaultProxy;
use std::io::Write;
use std::process::{Command, Stdio};

const ACCESS_KEY: &str = "testkey";
const SECRET_KEY: &str = "testsecret";

/// Returns the address of the real server, if the tests are to use one.
fn real_server() -> Option<String> {
    std::env::var("DOCENT_TEST_S3_ENDPOINT").ok()
}

/// A new, empty bucket. Docent reaches it through a proxy, which can hold up or fail requests.
struct TestBucket {
    name: String,
    server: String,
    proxy: FaultProxy,
}

impl TestBucket {
    fn create() -> TestBucket {
        TestBucket::create_on(real_server().unwrap_or_else(|| fake_s3::start(fake_s3::ChecksumRule::Required)))
    }

    fn create_on(server: String) -> TestBucket {
        let name = format!("test-{:032x}", docent_runtime::entropy::u128().unwrap());
        let bucket = TestBucket { name, proxy: FaultProxy::start(&server), server };
        bucket.curl("PUT", "");
        bucket
    }

    /// Sends a request that Docent's own client has no method for.
    fn curl(&self, method: &str, query: &str) -> String {
        let output = Command::new("curl")
            .args(["--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--request", method])
            .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .arg(format!("{}/{}{query}", self.server, self.name))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns true if the server holds the parts of an unfinished upload of this key.
    fn has_unfinished_upload(&self, key: &str) -> bool {
        self.curl("GET", &format!("?prefix={}&uploads=", key.replace('/', "%2F"))).contains("<UploadId>")
    }

    fn variables(&self) -> Vec<(String, String)> {
        let variables = [
            ("AWS_ENDPOINT_URL", self.proxy.endpoint()),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
    }

    fn root(&self) -> Location {
        Bucket::with_variables(&self.name, self.variables()).root()
    }

    fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.name)
    }

    /// Prepares a run of the CLI that reaches this bucket, whatever account the developer has set up.
    fn cli_command(&self, cluster: &TestCluster, arguments: &[&str]) -> Command {
        let mut command = cluster.cli_command(arguments).unwrap();
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
            command.env_remove(name);
        }
        command.envs(self.variables());
        command
    }

    /// Runs the CLI, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    fn run(&self, cluster: &TestCluster, arguments: &[&str]) -> String {
        let output = self.cli_command(cluster, arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs the CLI, asserts that it fails, and returns its error output.
    #[track_caller]
    fn run_expecting_failure(&self, cluster: &TestCluster, arguments: &[&str]) -> String {
        let output = self.cli_command(cluster, arguments).output().unwrap();
        assert!(!output.status.success(), "{arguments:?} succeeded");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Runs the CLI until it sends a request whose first line contains all of `fragments`, and kills it with SIGKILL.
    /// The server never receives that request.
    fn kill_at_request(&self, cluster: &TestCluster, arguments: &[&str], fragments: &[&str]) {
        let held = self.proxy.hold_requests(fragments);
        let mut child = self.cli_command(cluster, arguments).stdout(Stdio::null()).spawn().unwrap();
        held.wait();
        child.kill().unwrap();
        child.wait().unwrap();
        self.proxy.forward_all();
    }
}

fn small_cluster_options() -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    }
}

fn start_small_cluster() -> TestCluster {
    TestCluster::start(&small_cluster_options()).unwrap()
}

fn write_file(location: &Location, content: &[u8]) {
    let mut writer = FileWriter::create(location, FilePurpose::Export).unwrap();
    writer.write_all(content).unwrap();
    writer.finish().unwrap();
}

/// Returns the paths of all files below a folder, relative to it.
fn list_recursively(folder: &Location) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in folder.list().unwrap() {
        let name = entry.location().name();
        match entry {
            FolderEntry::File(_) => paths.push(name),
            FolderEntry::Folder(subfolder) => {
                paths.extend(list_recursively(&subfolder).iter().map(|path| format!("{name}/{path}")));
            }
        }
    }
    paths
}

/// Copies all files below a folder into another one, as `aws s3 sync` does.
fn copy_folder(from: &Location, to: &Location) {
    for path in list_recursively(from) {
        let (folder, _) = path.rsplit_once('/').unwrap_or_default();
        to.join(folder).create_folders(0o700).unwrap();
        write_file(&to.join(&path), &from.join(&path).read_up_to(u64::MAX).unwrap());
    }
}

/// Returns bytes that do not compress, and that differ for each seed.
fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
