//! Benchmarks for unplanned and planned leader changes under load.
//!
//! `bench/run failover` repeatedly sends SIGKILL to the node that leads the most shards, and kills etcd's leader in
//! the same run for comparison. It fails if a query through an alive node fails, if an acknowledged event is lost or
//! duplicated, or if Docent's median write outage is longer than etcd's.
//!
//! `bench/run failover --drain` repeatedly drains that node and resumes it. It fails if a query or the first attempt
//! of a write fails, if an acknowledged event is lost or duplicated, or if the p99 time that a shard spends without a
//! leader or without an acknowledged write is too long.

mod drain;
pub(crate) mod election_timers;
pub(crate) mod etcd;
mod leader_kills;

use crate::cpu_usage::load_average;
use anyhow::{Context, Result, anyhow, bail, ensure};
use docent_chaos::client::NodeClient;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use drain::DrainMonitor;
use election_timers::DOCENT_TIMERS;
use etcd::EtcdCluster;
use leader_kills::{FailoverDrill, FailoverRound, PROBE_TIMEOUT, ShardOutage, earliest_time, latest_time};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Compares the failover time of a local three-node cluster with etcd's, or measures draining one of four nodes.
#[derive(Debug, clap::Args)]
pub(crate) struct FailoverArgs {
    /// Drain and resume a node instead of killing it
    #[arg(long)]
    drain: bool,
    /// Number of rounds; each kills a Docent node and etcd's leader [default: 30, or 5 with --drain]
    #[arg(long)]
    rounds: Option<usize>,
    /// With --drain: the longest allowed p99 time that a shard is without a leader
    #[arg(long, default_value_t = 200, requires = "drain")]
    leaderless_max_ms: u32,
    /// Events per second
    #[arg(long, default_value_t = 1_000.0)]
    events: f64,
    /// Events per request, all for the same user
    #[arg(long, default_value_t = 10)]
    batch: usize,
    /// Queries per second
    #[arg(long, default_value_t = 200.0)]
    queries: f64,
    /// Number of users; each gets a history before the first round
    #[arg(long, default_value_t = 5_000)]
    users: usize,
    /// Number of items
    #[arg(long, default_value_t = 3_000)]
    items: usize,
    /// Pause between rounds
    #[arg(long, default_value_t = 1_500)]
    settle_ms: u64,
    /// etcd's heartbeat interval. Its election timeout is set to the multiple of this that best matches Docent's
    /// failure detection time; 40 ms matches it to within a millisecond
    #[arg(long, default_value_t = 40)]
    etcd_heartbeat_ms: u32,
    /// Times to kill etcd's leader per round. Killing a Docent node gives one sample per shard that it led, and a
    /// median of only 30 etcd samples has an error of 0.1 s
    #[arg(long, default_value_t = 3)]
    etcd_kills: usize,
    /// Skip the comparison with etcd
    #[arg(long)]
    without_etcd: bool,
}

/// For each kill of etcd's leader, the seconds until the first acknowledged write through any survivor.
type EtcdOutages = Vec<Option<f64>>;

/// Runs the benchmark and prints its results.
pub(crate) fn run_command(args: FailoverArgs) -> Result<()> {
    ensure!(
        args.rounds() > 0 && args.batch > 0 && args.etcd_heartbeat_ms > 0 && args.etcd_kills > 0,
        "--rounds, --batch, --etcd-heartbeat-ms and --etcd-kills must be above 0"
    );
    if args.drain { run_drain_benchmark(&args) } else { run_failover_benchmark(&args) }
}

impl FailoverArgs {
    fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.drain { 5 } else { 30 })
    }

    fn traffic_spec(&self) -> TrafficSpec {
        TrafficSpec {
            events_per_s: self.events,
            batch_size: self.batch,
            queries_per_s: self.queries,
            page_size: 10,
            user_count: self.users,
            item_count: self.items,
        }
    }
}

/// Runs the final checks common to both drills. Fails if they find a violation or if one was passed in.
fn finish(mut cluster: TestCluster, traffic: &TrafficGenerator<'_>, mut problems: Vec<String>) -> Result<()> {
    cluster.wait_ready(Duration::from_secs(90))?;
    let audit = traffic.acked_events().audit(&cluster);
    match audit {
        Ok(()) => println!("audit: {} acked events, each exported exactly once", traffic.acked_events().acked_count()),
        Err(error) => problems.push(format!("audit: {error:#}")),
    }
    let log_problems = cluster.logged_problems();
    for line in log_problems.iter().take(10) {
        println!("problem in a log: {line}");
    }
    println!("{} lines of WARN, ERROR or panic in the logs; load average {}", log_problems.len(), load_average());
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

fn run_drain_benchmark(args: &FailoverArgs) -> Result<()> {
    println!(
        "three coordinators, four nodes, RF 3, 8 user and 4 item shards; {} events/s in batches of {} and {} queries/s through all nodes, and one probe writer per user shard",
        args.events, args.batch, args.queries
    );
    let cluster = TestCluster::start(&TestClusterOptions { nodes: 4, ..TestClusterOptions::default() })?;
    let gateways = GatewayPool::new(&cluster.addresses());
    let traffic = TrafficGenerator::new("load", &gateways, args.traffic_spec());
    let users_by_shard = traffic.seed_histories(&cluster.client(0), 8)?;
    cluster.run_cli(&["train", "--wait", "--dim", "16", "--epochs", "3", "--holdout", "0"])?;
    let monitor = DrainMonitor::default();
    let report = std::thread::scope(|scope| {
        let traffic_thread = scope.spawn(|| traffic.run());
        let monitor_thread = scope.spawn(|| monitor.run(&gateways, &users_by_shard));
        let outcome = run_drain_rounds(args, &drain::DrainDrill { cluster: &cluster });
        traffic.stop();
        monitor.stop();
        let report = traffic_thread.join().map_err(|_| anyhow!("the load panicked")).flatten();
        monitor_thread.join().map_err(|_| anyhow!("a writer panicked"))?;
        outcome.and(report)
    })?;
    let (results, acked_events) = monitor.into_results();
    traffic.acked_events().merge(acked_events);
    let mut problems = results.print_and_check(f64::from(args.leaderless_max_ms) / 1e3);
    report.print();
    problems.extend(report.violations());
    if let Some(failure) = report.failed_attempts.first() {
        problems
            .push(format!("{} writes failed on the first attempt, such as {failure}", report.failed_attempts.len()));
    }
    finish(cluster, &traffic, problems)
}

fn run_drain_rounds(args: &FailoverArgs, drill: &drain::DrainDrill<'_>) -> Result<()> {
    drill.wait_until_balanced()?;
    for number in 1..=args.rounds() {
        std::thread::sleep(Duration::from_millis(args.settle_ms)); // Each round starts from a steady state.
        let round = drill.run_round().with_context(|| format!("round {number}"))?;
        println!(
            "{number:>3}: node {} led {} shards; moved {} replicas in {:.1} s; rebalanced in {:.1} s",
            round.node, round.led_shard_count, round.moved_replica_count, round.drain_s, round.rebalance_s
        );
    }
    Ok(())
}

fn run_failover_benchmark(args: &FailoverArgs) -> Result<()> {
    let etcd_timers =
        election_timers::EtcdTimers::matching_detection_time(&DOCENT_TIMERS.detection(), args.etcd_heartbeat_ms);
    print_setup(args, etcd_timers)?;
    let mut cluster = TestCluster::start(&TestClusterOptions {
        node_settings: DOCENT_TIMERS.settings(),
        ..TestClusterOptions::default()
    })?;
    let mut etcd = (!args.without_etcd).then(|| EtcdCluster::start(etcd_timers)).transpose()?;
    let gateways = GatewayPool::new(&cluster.addresses());
    let traffic = TrafficGenerator::new("load", &gateways, args.traffic_spec());
    let users_by_shard = traffic.seed_histories(&cluster.client(0), 8)?;
    cluster.run_cli(&["train", "--wait", "--dim", "16", "--epochs", "3", "--holdout", "0"])?;

    let (rounds, etcd_outages, report) = std::thread::scope(|scope| {
        let traffic_thread = scope.spawn(|| traffic.run());
        let drill = FailoverDrill {
            cluster: &mut cluster,
            gateways: &gateways,
            traffic: &traffic,
            users_by_shard: &users_by_shard,
        };
        let outcome = run_failover_rounds(args, drill, &mut etcd);
        traffic.stop();
        let report = traffic_thread.join().map_err(|_| anyhow!("the load panicked")).flatten();
        outcome.and_then(|(rounds, etcd_outages)| Ok((rounds, etcd_outages, report?)))
    })?;
    let problems = print_and_check(&rounds, &etcd_outages, &report);
    finish(cluster, &traffic, problems)
}

fn print_setup(args: &FailoverArgs, etcd_timers: election_timers::EtcdTimers) -> Result<()> {
    println!(
        "three coordinators, three nodes, RF 3, 8 user and 4 item shards; {} events/s in batches of {} and {} queries/s through the nodes that are alive",
        args.events, args.batch, args.queries
    );
    println!("time to detect a dead leader, from its last message:");
    println!(
        "  docent: heartbeat {} ms, max {} + random({}..{}) ms, checked every {} ms: {}",
        DOCENT_TIMERS.heartbeat,
        DOCENT_TIMERS.election_max,
        DOCENT_TIMERS.election_min,
        DOCENT_TIMERS.election_max,
        DOCENT_TIMERS.tick,
        DOCENT_TIMERS.detection().describe()
    );
    if !args.without_etcd {
        println!(
            "  {}: --heartbeat-interval={} --election-timeout={}, random(T..2T): {}",
            etcd::version()?,
            etcd_timers.heartbeat,
            etcd_timers.election_ms(),
            etcd_timers.detection().describe()
        );
    }
    Ok(())
}

/// Alternates between Docent and etcd while the load keeps running, so that both are measured under the same
/// conditions.
fn run_failover_rounds(
    args: &FailoverArgs,
    mut drill: FailoverDrill<'_>,
    etcd: &mut Option<EtcdCluster>,
) -> Result<(Vec<FailoverRound>, EtcdOutages)> {
    let mut rounds = Vec::new();
    let mut etcd_outages = Vec::new();
    for number in 1..=args.rounds() {
        std::thread::sleep(Duration::from_millis(args.settle_ms)); // Each round starts from a steady state.
        let round = drill.run_round(number).with_context(|| format!("round {number}"))?;
        let outages: Vec<&ShardOutage> = round.outages.iter().collect();
        print!(
            "{number:>3}: {} led {} shards; median of {} user shards: elected {:.3} s, write {:.3} s, personalized {:.3} s; rejoined after {:.1} s",
            round.killed_node,
            round.led_shard_count,
            round.outages.len(),
            outage_percentiles(&outages, |outage| outage.elected_s).p50(),
            outage_percentiles(&outages, |outage| earliest_time(&outage.first_ack_s)).p50(),
            outage_percentiles(&outages, |outage| earliest_time(&outage.first_personalized_s)).p50(),
            round.rejoin_s,
        );
        rounds.push(round);
        if let Some(etcd) = etcd {
            let outages = (0..args.etcd_kills).map(|_| etcd_round(etcd, args.settle_ms));
            let outages: EtcdOutages = outages.collect::<Result<_>>()?;
            print!("; etcd: write {:.3} s", Percentiles::new(outages.iter().flatten().copied()).p50());
            etcd_outages.extend(outages);
        }
        println!();
    }
    Ok((rounds, etcd_outages))
}

/// Kills and restarts etcd's leader while etcd receives about as many writes as one Docent shard. Returns the write
/// outage in seconds.
fn etcd_round(etcd: &mut EtcdCluster, settle_ms: u64) -> Result<Option<f64>> {
    let addresses = etcd.addresses();
    let is_finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let clients: Vec<NodeClient> =
                addresses.iter().map(|addr| NodeClient::with_timeout(addr, PROBE_TIMEOUT)).collect();
            for client in clients.iter().cycle().take_while(|_| !is_finished.load(Ordering::SeqCst)) {
                etcd::put_probe_key(client);
                std::thread::sleep(Duration::from_millis(80)); // A Docent shard also gets about 12 writes per second.
            }
        });
        std::thread::sleep(Duration::from_millis(settle_ms)); // Like Docent, etcd is killed in a steady state.
        let outcome = kill_etcd_leader(etcd);
        is_finished.store(true, Ordering::SeqCst);
        outcome
    })
}

fn kill_etcd_leader(etcd: &mut EtcdCluster) -> Result<Option<f64>> {
    let leader = etcd.leader()?;
    let survivors = etcd.survivor_addresses(leader);
    let killed = Instant::now();
    etcd.kill(leader)?;
    let times: Mutex<Vec<Option<f64>>> = Mutex::default();
    std::thread::scope(|scope| {
        for addr in &survivors {
            scope.spawn(|| {
                let client = NodeClient::with_timeout(addr, PROBE_TIMEOUT);
                let time = leader_kills::time_to_first_success(killed, |_| etcd::put_probe_key(&client));
                times.lock().push(time);
            });
        }
    });
    etcd.restart(leader)?;
    Ok(earliest_time(&times.into_inner()))
}

/// Returns the distribution of one duration over the outages that have it.
fn outage_percentiles(outages: &[&ShardOutage], seconds: impl Fn(&ShardOutage) -> Option<f64>) -> Percentiles {
    Percentiles::new(outages.iter().copied().filter_map(seconds))
}

/// The seconds from an election until a probe first succeeded, by the gateway that the probe used.
struct DelaysAfterElection {
    through_leader: Percentiles,
    through_follower: Percentiles,
}

impl DelaysAfterElection {
    fn new(outages: &[&ShardOutage], probe_times: fn(&ShardOutage) -> &[Option<f64>]) -> DelaysAfterElection {
        let mut through_leader = Vec::new();
        let mut through_follower = Vec::new();
        for outage in outages {
            let Some(elected_s) = outage.elected_s else { continue };
            for (survivor_index, success_s) in probe_times(outage).iter().enumerate() {
                let Some(success_s) = success_s else { continue };
                if outage.leader_index == Some(survivor_index) {
                    through_leader.push(success_s - elected_s);
                } else {
                    through_follower.push(success_s - elected_s);
                }
            }
        }
        DelaysAfterElection {
            through_leader: Percentiles::new(through_leader),
            through_follower: Percentiles::new(through_follower),
        }
    }
}

/// Prints the measurements and returns the violations.
fn print_and_check(rounds: &[FailoverRound], etcd_outages: &EtcdOutages, report: &TrafficReport) -> Vec<String> {
    let outages: Vec<&ShardOutage> = rounds.iter().flat_map(|round| &round.outages).collect();
    let campaigned = outage_percentiles(&outages, |outage| outage.campaigned_s);
    let elected = outage_percentiles(&outages, |outage| outage.elected_s);
    let first_write = outage_percentiles(&outages, |outage| earliest_time(&outage.first_ack_s));
    let slower_write = outage_percentiles(&outages, |outage| latest_time(&outage.first_ack_s));
    let first_query = outage_percentiles(&outages, |outage| earliest_time(&outage.first_personalized_s));
    let slower_query = outage_percentiles(&outages, |outage| latest_time(&outage.first_personalized_s));
    println!("\n{} rounds, {} user shard outages; seconds from the SIGKILL:", rounds.len(), outages.len());
    println!("  until a survivor started an election   {campaigned}");
    println!("  until a survivor became the leader     {elected}");
    println!("  until the first acked write            {first_write}");
    println!("  ... through the slower gateway         {slower_write}");
    println!("  until the first personalized response  {first_query}");
    println!("  ... through the slower gateway         {slower_query}");

    let election = outage_percentiles(&outages, |outage| Some(outage.elected_s? - outage.campaigned_s?));
    let write_delays = DelaysAfterElection::new(&outages, |outage| &outage.first_ack_s);
    let query_delays = DelaysAfterElection::new(&outages, |outage| &outage.first_personalized_s);
    println!("breakdown, in seconds:");
    println!("  duration of the election               {election}");
    println!("  election to ack, through the leader    {}", write_delays.through_leader);
    println!("  ... through the other node             {}", write_delays.through_follower);
    println!("  election to response, through leader   {}", query_delays.through_leader);
    println!("  ... through the other node             {}", query_delays.through_follower);

    let rejoin = Percentiles::new(rounds.iter().map(|round| round.rejoin_s));
    println!("until the killed node was ready again and caught up, seconds: {rejoin}");
    let etcd_write = Percentiles::new(etcd_outages.iter().flatten().copied());
    if !etcd_outages.is_empty() {
        println!("etcd, until the first acknowledged write {etcd_write}");
    }
    report.print();

    let mut problems = report.violations();
    problems.extend(unfinished_outages(&outages, etcd_outages));
    if !etcd_outages.is_empty() {
        let etcd_s = etcd_write.p50();
        let write_s = first_write.p50();
        let query_s = first_query.p50();
        if write_s > etcd_s {
            problems.push(format!("Docent's p50 write outage, {write_s:.3} s, is longer than etcd's, {etcd_s:.3} s"));
        }
        if query_s > etcd_s {
            println!("Docent's p50 personalization outage, {query_s:.3} s, exceeds etcd's write outage, {etcd_s:.3} s");
        }
    }
    problems
}

/// Returns a violation for each of the two systems that had an outage that never ended.
fn unfinished_outages(outages: &[&ShardOutage], etcd_outages: &EtcdOutages) -> Vec<String> {
    let mut problems = Vec::new();
    let unfinished: Vec<_> = outages
        .iter()
        .filter(|outage| {
            latest_time(&outage.first_ack_s).is_none() || latest_time(&outage.first_personalized_s).is_none()
        })
        .collect();
    if let Some(outage) = unfinished.first() {
        problems.push(format!("{} outages did not end in 30 s, such as {outage:?}", unfinished.len()));
    }
    if etcd_outages.iter().any(Option::is_none) {
        problems.push("an outage of etcd did not end in 30 s".to_owned());
    }
    problems
}
