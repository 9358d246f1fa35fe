//! Prints the difference of two arms' means and the ends of its fixed-horizon interval, for `make check-intervals`.
//!
//! Standard input has two lines of per-user values, separated by spaces: the control's and then the treatment's.

use docent_types::statistics::{MeanComparison, MetricSums};
use std::error::Error;

fn read_arm() -> Result<MetricSums, Box<dyn Error>> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(line.split_whitespace().map(str::parse::<f64>).collect::<Result<_, _>>()?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let control = read_arm()?;
    let treatment = read_arm()?;
    let comparison = MeanComparison::new(&control, &treatment, 1);
    let interval = comparison.fixed_interval.ok_or("each arm needs two users, and the values must vary")?;
    println!("{} {} {}", comparison.difference, interval.low, interval.high);
    Ok(())
}
