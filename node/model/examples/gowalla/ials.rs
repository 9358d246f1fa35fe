//! iALS, by the pass.
use crate::{Data, Failure, Given, K};
use docent_model::{
    Adjacency, Kernel, Settings, gramian, halves, init,
    rank::Items,
    rows::{HalfPass, Table},
    settings::popularity_weight,
    tree,
};
use std::{sync::atomic::AtomicBool, time::Instant};

/// Options for the training passes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Passes {
    /// Measures after so many, too; 0: after the last alone.
    every: u16,
    /// Solves each row instead of moving it towards its optimum.
    exact: bool,
    /// Rounds rows to 16 bits, as a job with `--row-precision bf16`.
    bf16: bool,
    /// Exponent of the weight of items' pairs.
    popularity: f32,
}

/// Per-item pair weights, which grow as a power of popularity.
struct Weights {
    /// By item: the root of its weight before `scale`.
    factors: Vec<f32>,
    scale: f64,
}

impl Weights {
    fn new(data: &Data, exponent: f32) -> Self {
        let mut positives = vec![0; data.items];
        data.train.iter().flatten().for_each(|item| positives[*item as usize] += 1);
        let factors = positives.iter().map(|count| popularity_weight(f64::from(*count), exponent / 2.0) as f32);
        let mean = data.users.entries() as f64 / data.items as f64;
        Self { factors: factors.collect(), scale: 1.0 / popularity_weight(mean, exponent) }
    }
}

pub(crate) fn run(given: &Given, data: &Data) -> Result<(), Failure> {
    let settings = Settings {
        dim: given.one("dim", "64")?,
        alpha0: given.one("alpha0", "0.01")?,
        regularization: given.one("reg", "0.003")?,
        epochs: given.one("epochs", "10")?,
        init_deviation: given.one("deviation", "0.1")?,
        frequency_exponent: given.one("nu", "1")?,
        ..Settings::default()
    };
    let popularity = given.one("popularity", "0")?;
    for seed in 1..=given.one("seeds", "1")? {
        let (every, exact, bf16) =
            (given.one("every", "0")?, given.one("exact", "false")?, given.one("bf16", "false")?);
        let settings = Settings { seed, ..settings };
        let passes = Passes { every, exact, bf16, popularity };
        let y = train(&settings, data, passes, None)?;
        report(&settings, data, (&y, popularity), settings.epochs)?;
        let list: Vec<u16> = given.list("warm", "0")?.into_iter().map(|passes| passes as u16).collect();
        if list != [0] {
            warm(&settings, data, passes, (given.one("new", "1")?, &list))?;
        }
    }
    Ok(())
}

/// Goes on from a model of the same pairs without `new` tenths of them, `passes` at a time and each time from the last: as jobs do that start from
/// the live version, with all that is new in the first of them.
fn warm(settings: &Settings, data: &Data, passes: Passes, (new, list): (u32, &[u16])) -> Result<(), Failure> {
    let mut y = train(settings, &data.before(new), passes, None)?;
    print!("the version before, on all pairs as they are now: ");
    report(settings, data, (&y, passes.popularity), 0)?;
    for &epochs in list {
        let settings = Settings { epochs, ..*settings };
        y = train(&settings, data, passes, Some(&y))?;
        print!("from the last version: ");
        report(&settings, data, (&y, passes.popularity), epochs)?;
    }
    Ok(())
}

/// The settings that were best on held-out items of gowalla (decision 0017).
pub(crate) fn best(dim: u16) -> Settings {
    let epochs = match dim {
        ..128 => 4,
        128..256 => 6,
        256.. => 8,
    };
    Settings { dim, epochs, ..Settings::default() }
}

/// The item rows; from those of an earlier version, as a job goes on from them (decision 0025).
pub(crate) fn train(
    settings: &Settings,
    data: &Data,
    Passes { every, exact, bf16, popularity }: Passes,
    from: Option<&[f32]>,
) -> Result<Vec<f32>, Failure> {
    let (dim, users) = (usize::from(settings.dim), data.users.rows());
    let items = data.users.transposed(data.items);
    let (mut x, mut y) = (vec![0.0; users * dim], vec![0.0; data.items * dim]);
    match from {
        Some(rows) => y.copy_from_slice(rows),
        None => y.chunks_mut(dim).enumerate().for_each(|(item, row)| {
            init::fill(settings.seed, &item.to_string(), settings.init_deviation, row);
        }),
    }
    let (kernel, stop, threads) = (Kernel::detect(), AtomicBool::new(false), data.threads);
    let round = |rows: &mut [f32]| {
        if bf16 {
            halves::round(rows)
        }
    };
    let weights = Weights::new(data, popularity);
    let half = |table: &[f32], is_of_items: bool, adjacency: &Adjacency, rows: &mut [f32], times: usize| {
        let factors = if is_of_items { &[][..] } else { &weights.factors };
        let gram = whole_gramian((kernel, threads), dim, (table, factors), weights.scale)?;
        let packed = bf16.then(|| halves::packed(dim, table));
        let others = (table.len() / dim) as f64 * if is_of_items { weights.scale } else { 1.0 };
        let table = packed.as_deref().map_or(Table::F32(table), Table::Bf16);
        let pass = HalfPass::new(settings, kernel, threads, &gram, table, others, &stop)?;
        let pass = pass.weighing_items(if is_of_items { popularity } else { 0.0 });
        (0..times).try_for_each(|_| {
            if exact { pass.solve(adjacency, rows) } else { pass.refine(adjacency, rows).map(drop) }
        })?;
        round(rows);
        Ok::<_, Failure>(())
    };
    round(&mut y);
    let started = Instant::now();
    for epoch in 1..=settings.epochs {
        let at = Instant::now();
        half(&y, false, &data.users, &mut x, if from.is_some() && epoch == 1 { 2 } else { 1 })?;
        half(&x, true, &items, &mut y, 1)?;
        if epoch == 1 {
            println!("first epoch {:.2} s ({} on {threads} threads)", at.elapsed().as_secs_f64(), kernel.name());
        }
        if every > 0 && epoch % every == 0 && epoch != settings.epochs {
            report(settings, data, (&y, popularity), epoch)?;
        }
    }
    println!("trained in {:.2} s", started.elapsed().as_secs_f64());
    Ok(y)
}

/// As a job adds it up: 64 virtual workers, here of equally many rows, over a tree.
fn whole_gramian(
    (kernel, threads): (Kernel, usize),
    dim: usize,
    (rows, factors): (&[f32], &[f32]),
    scale: f64,
) -> Result<Vec<f64>, Failure> {
    const VWORKERS: u16 = 64;
    let total = rows.len() / dim;
    let at = |vworker: u16| usize::from(vworker) * total / usize::from(VWORKERS);
    let ranges: Vec<_> = (0..VWORKERS).map(|vworker| at(vworker)..at(vworker + 1)).collect();
    let leaves = gramian::of_ranges(kernel, threads, dim, (rows, factors), &ranges);
    Ok(tree::finish(VWORKERS, tree::leaves(0, leaves))?.into_iter().map(|value| scale * value).collect())
}

/// Users as they are read from a published version: solved against its items.
pub(crate) fn users(settings: &Settings, data: &Data, (y, popularity): (&[f32], f32)) -> Result<Vec<f32>, Failure> {
    let dim = usize::from(settings.dim);
    let (mut x, kernel, stop) = (vec![0.0; data.users.rows() * dim], Kernel::detect(), AtomicBool::new(false));
    let weights = Weights::new(data, popularity);
    let gram = whole_gramian((kernel, data.threads), dim, (y, &weights.factors), weights.scale)?;
    HalfPass::new(settings, kernel, data.threads, &gram, Table::F32(y), data.items as f64, &stop)?
        .solve(&data.users, &mut x)?;
    Ok(x)
}

fn report(settings: &Settings, data: &Data, (y, popularity): (&[f32], f32), epoch: u16) -> Result<(), Failure> {
    let x = users(settings, data, (y, popularity))?;
    let seen: Vec<&[u32]> = data.train.iter().map(|items| &items[..]).collect();
    let lists = Items::new(usize::from(settings.dim), y)?.rank(Kernel::detect(), data.threads, &x, &seen, K)?;
    let Settings { alpha0, regularization, seed, .. } = settings;
    println!(
        "dim {} alpha0 {alpha0} popularity {popularity} reg {regularization} seed {seed} epoch {epoch}: {}",
        settings.dim,
        data.measure(&lists)
    );
    Ok(())
}
