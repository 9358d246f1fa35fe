//! Benchmarks for unplanned and planned leader changes under load.
//!
//! `make bench-failover` repeatedly sends SIGKILL to the node that leads the most shards, and kills etcd's leader in
//! the same run for comparison. It fails if a query through an alive node fails, if an acknowledged event is lost or
//! duplicated, or if Docent's median write outage is longer than etcd's.
//!
//! `make bench-drain` (`--drain`) repeatedly drains that node and resumes it. It fails if a query or the first attempt
//! of a write fails, if an acknowledged event is lost or duplicated, or if the p99 time that a shard spends without a
//! leader or without an acknowledged write is too long.

mod drain;
mod election_timers;
mod etcd;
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
    unled_max_ms: u32,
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

/// Runs the benchmark and prints its figures.
pub(crate) fn run_command(args: FailoverArgs) -> Result<()> {
    ensure!(
        args.rounds() > 0 && args.batch > 0 && args.etcd_heartbeat_ms > 0 && args.etcd_kills > 0,
        "rounds, batch, heartbeat and kills must be above 0"
    );
    if args.drain { run_drain_benchmark(&args) } else { run_failover_benchmark(&args) }
}

impl FailoverArgs {
    fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.drain { 5 } else { 30 })
    }

    fn load(&self) -> TrafficSpec {
        let FailoverArgs { events, batch, queries, users, items, .. } = *self;
        TrafficSpec {
            events_per_s: events,
            batch_size: batch,
            queries_per_s: queries,
            page_size: 10,
            user_count: users,
            item_count: items,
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
    let complaints = cluster.logged_problems();
    complaints.iter().take(10).for_each(|line| println!("in a log: {line}"));
    println!("{} lines of WARN, ERROR or panic in the logs; load average {}", complaints.len(), load_average());
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

fn run_drain_benchmark(args: &FailoverArgs) -> Result<()> {
    println!(
        "three coordinators, four nodes, RF 3, 8 user and 4 item shards; {} events/s in batches of {} and {} queries/s through all nodes, and a writer a user shard",
        args.events, args.batch, args.queries
    );
    let test_cluster = TestCluster::start(&TestClusterOptions { nodes: 4, ..TestClusterOptions::default() })?;
    let gateways = GatewayPool::new(&test_cluster.addresses());
    let traffic = TrafficGenerator::new("load", &gateways, args.load());
    let homes = traffic.seed_histories(&test_cluster.client(0), 8)?;
    test_cluster.run_cli(&["train", "--wait", "--dim", "16", "--epochs", "3", "--holdout", "0"])?;
    let watch = DrainMonitor::default();
    let report = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let watching = scope.spawn(|| watch.run(&gateways, &homes));
        let outcome = run_drain_rounds(args, &drain::DrainDrill { cluster: &test_cluster });
        traffic.stop();
        watch.stop();
        let report = running.join().map_err(|_| anyhow!("the load panicked")).flatten();
        watching.join().map_err(|_| anyhow!("a writer panicked"))?;
        outcome.and(report)
    })?;
    let (violations, ledger) = watch.into_results();
    traffic.acked_events().merge(ledger);
    let mut problems = violations.print_and_check(f64::from(args.unled_max_ms) / 1e3);
    report.print();
    problems.extend(report.violations());
    if let Some(refused) = report.failed_attempts.first() {
        problems.push(format!("{} first tries of writes failed, such as {refused}", report.failed_attempts.len()));
    }
    finish(test_cluster, &traffic, problems)
}

fn run_drain_rounds(args: &FailoverArgs, drill: &drain::DrainDrill<'_>) -> Result<()> {
    drill.wait_until_balanced()?;
    for number in 1..=args.rounds() {
        std::thread::sleep(Duration::from_millis(args.settle_ms)); // a cluster at rest under load: what is measured
        let round = drill.run_round().with_context(|| format!("round {number}"))?;
        println!(
            "{number:>3}: node {} led {} shards and gave {} replicas away in {:.1} s; even again after {:.1} s",
            round.node, round.led_shard_count, round.moved_replica_count, round.durations_s.0, round.durations_s.1
        );
    }
    Ok(())
}

fn run_failover_benchmark(args: &FailoverArgs) -> Result<()> {
    let etcd_timers =
        election_timers::EtcdTimers::matching_detection_time(&DOCENT_TIMERS.detection(), args.etcd_heartbeat_ms);
    print_setup(args, etcd_timers)?;
    let mut lab = TestCluster::start(&TestClusterOptions {
        node_settings: DOCENT_TIMERS.settings(),
        ..TestClusterOptions::default()
    })?;
    let mut etcd = (!args.without_etcd).then(|| EtcdCluster::start(etcd_timers)).transpose()?;
    let gateways = GatewayPool::new(&lab.addresses());
    let traffic = TrafficGenerator::new("load", &gateways, args.load());
    let homes = traffic.seed_histories(&lab.client(0), 8)?;
    lab.run_cli(&["train", "--wait", "--dim", "16", "--epochs", "3", "--holdout", "0"])?;

    let (rounds, yardstick, report) = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let drill = FailoverDrill { cluster: &mut lab, gateways: &gateways, traffic: &traffic, users_by_shard: &homes };
        let outcome = run_failover_rounds(args, drill, &mut etcd);
        traffic.stop();
        let report = running.join().map_err(|_| anyhow!("the load panicked")).flatten();
        outcome.and_then(|(rounds, yardstick)| Ok((rounds, yardstick, report?)))
    })?;
    let problems = print_and_check(&rounds, &yardstick, &report);
    finish(lab, &traffic, problems)
}

fn print_setup(args: &FailoverArgs, etcd_timers: election_timers::EtcdTimers) -> Result<()> {
    println!(
        "three coordinators, three nodes, RF 3, 8 user and 4 item shards; {} events/s in batches of {} and {} queries/s through the living nodes",
        args.events, args.batch, args.queries
    );
    println!("time to find a dead leader, from its last word:");
    println!(
        "  docent: heartbeat {} ms, max {} + random({}..{}) ms, looked at each {} ms: {}",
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
    let mut yardstick = Vec::new();
    for number in 1..=args.rounds() {
        std::thread::sleep(Duration::from_millis(args.settle_ms)); // a cluster at rest under load: what is measured
        let round = drill.run_round(number).with_context(|| format!("round {number}"))?;
        let of = |pick: fn(&ShardOutage) -> Option<f64>| Percentiles::new(round.outages.iter().filter_map(pick));
        print!(
            "{number:>3}: {} led {} shards; median of {} user shards: led {:.3} s, write {:.3} s, personal {:.3} s; back after {:.1} s",
            round.killed_node,
            round.led_shard_count,
            round.outages.len(),
            of(|outage| outage.elected_s).p50(),
            of(|outage| earliest_time(&outage.first_ack_s)).p50(),
            of(|outage| earliest_time(&outage.first_personalized_s)).p50(),
            round.rejoin_s,
        );
        rounds.push(round);
        if let Some(etcd) = etcd {
            let outages = (0..args.etcd_kills).map(|_| etcd_round(etcd, args.settle_ms));
            let outages: EtcdOutages = outages.collect::<Result<_>>()?;
            print!("; etcd: write {:.3} s", Percentiles::new(outages.iter().flatten().copied()).p50());
            yardstick.extend(outages);
        }
        println!();
    }
    Ok((rounds, yardstick))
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
                std::thread::sleep(Duration::from_millis(80)); // 12 writes a second, as a shard of ours gets
            }
        });
        std::thread::sleep(Duration::from_millis(settle_ms)); // under these writes, as ours is under its own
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

/// Prints the measurements and returns the violations.
fn print_and_check(rounds: &[FailoverRound], yardstick: &EtcdOutages, report: &TrafficReport) -> Vec<String> {
    let outages: Vec<&ShardOutage> = rounds.iter().flat_map(|round| &round.outages).collect();
    let of =
        |pick: &dyn Fn(&ShardOutage) -> Option<f64>| Percentiles::new(outages.iter().filter_map(|outage| pick(outage)));
    let written = of(&|o| earliest_time(&o.first_ack_s));
    let personal = of(&|o| earliest_time(&o.first_personalized_s));
    println!(
        "\n{} rounds, {} times a user shard lost its leader; seconds from the SIGKILL:",
        rounds.len(),
        outages.len()
    );
    println!("  until a survivor stood for election    {}", of(&|o| o.campaigned_s));
    println!("  until a survivor led                   {}", of(&|o| o.elected_s));
    println!("  until the first acked write            {written}");
    println!("  ... through the slower gateway         {}", of(&|o| latest_time(&o.first_ack_s)));
    println!("  until the first personal answer        {personal}");
    println!("  ... through the slower gateway         {}", of(&|o| latest_time(&o.first_personalized_s)));
    println!("of these, seconds:");
    println!("  from standing to leading               {}", of(&|o| Some(o.elected_s? - o.campaigned_s?)));
    let after = |times: fn(&ShardOutage) -> &Vec<Option<f64>>, at_leader: bool| {
        let each = move |o: &&ShardOutage| -> Vec<f64> {
            let places = times(o).iter().enumerate().filter(|(place, _)| (o.leader_index == Some(*place)) == at_leader);
            places.filter_map(|(_, time)| Some((*time)? - o.elected_s?)).collect()
        };
        Percentiles::new(outages.iter().flat_map(each))
    };
    println!("  from leading to an ack: leader's node  {}", after(|o| &o.first_ack_s, true));
    println!("  ... through the other node             {}", after(|o| &o.first_ack_s, false));
    println!("  to a personal answer: leader's node    {}", after(|o| &o.first_personalized_s, true));
    println!("  ... through the other node             {}", after(|o| &o.first_personalized_s, false));
    println!(
        "until the killed node was ready again and caught up, seconds: {}",
        Percentiles::new(rounds.iter().map(|r| r.rejoin_s))
    );
    let etcd = Percentiles::new(yardstick.iter().flatten().copied());
    if !yardstick.is_empty() {
        println!("etcd, until the first acknowledged write {etcd}");
    }
    report.print();
    find_violations(&outages, (&written, &personal, &etcd), yardstick, report)
}

fn find_violations(
    outages: &[&ShardOutage],
    spreads: (&Percentiles, &Percentiles, &Percentiles),
    yardstick: &EtcdOutages,
    report: &TrafficReport,
) -> Vec<String> {
    let (written, personal, etcd) = spreads;
    let mut problems = report.violations();
    let endless = outages
        .iter()
        .filter(|o| latest_time(&o.first_ack_s).is_none() || latest_time(&o.first_personalized_s).is_none());
    if let Some(outage) = endless.clone().next() {
        problems.push(format!("{} outages did not end in 30 s, such as {outage:?}", endless.count()));
    }
    if yardstick.iter().any(Option::is_none) {
        problems.push("an outage of etcd did not end in 30 s".to_owned());
    }
    if !yardstick.is_empty() && written.p50() > etcd.p50() {
        problems.push(format!(
            "our p50 write outage, {:.3} s, is longer than etcd's, {:.3} s",
            written.p50(),
            etcd.p50()
        ));
    }
    if !yardstick.is_empty() && personal.p50() > etcd.p50() {
        println!(
            "our p50 without personal answers, {:.3} s, is longer than etcd's write outage, {:.3} s",
            personal.p50(),
            etcd.p50()
        );
    }
    problems
}
