//! The job: a version without what is held out, a ranker from replaying that, then the version of everything.

use super::MODELS;
use super::features::Scoring;
use super::host::{Blob, Request, lead};
use super::learn::Learned;
use docent_train::driver::{Job, Saved, Trained, unexpected};
use docent_train::message::Message;
use docent_train::plan::Phase;
use docent_train::{Error, Outcome, TrainRequest, wire};

pub(super) async fn hybrid(job: &mut Job<'_>) -> Result<Outcome, Error> {
    let retrain = job.plan.settings.evaluate.as_ref().map(|evaluate| evaluate.retrain);
    let retrain = retrain.ok_or_else(|| Error::Invalid("a hybrid needs something held out".into()))?;
    let (mut saved, mut measured) = (job.saved().await, None);
    match saved.as_ref().map(Saved::findings).filter(|findings| !findings.learned.is_empty()) {
        Some(findings) => job.findings.clone_from(findings),
        None => {
            let trained = models(job, 0, &mut saved).await?;
            learn(job, &trained).await?;
            measured = Some(trained).filter(|_| !retrain);
        }
    }
    let trained = match measured {
        Some(trained) => trained,
        None => models(job, MODELS, &mut saved).await?,
    };
    let (key, scoring) = (trained.linked.key, crate::part::whole(&job.findings.learned)?);
    survey(job, &trained, scoring).await?;
    let global = job.blob(lead(&job.plan.hosts), key, Blob::Global.into()).await?;
    let parts = job.publish(Request::Publish.request(key)).await?;
    Ok(job.outcome(parts, global.into(), trained))
}

/// Trains the models in the runs from `first` on, and has owners put their parts together. Returns the last.
async fn models(job: &mut Job<'_>, first: u8, saved: &mut Option<Saved>) -> Result<Trained, Error> {
    let mut run = first;
    loop {
        let trained = job.train(run, saved.take_if(|saved| saved.run() == run)).await?;
        job.publish(TrainRequest::Publish(trained.linked.key)).await?;
        run += 1;
        if run == first + MODELS {
            job.exchange(&job.plan.hosts.user_nodes(), &Request::Date.request(trained.linked.key)).await?;
            job.exchange(&job.plan.hosts.item_nodes(), &Request::Assemble.request(trained.linked.key)).await?;
            return Ok(trained);
        }
    }
}

/// Has the lead make the global part.
async fn survey(job: &mut Job<'_>, trained: &Trained, scoring: Scoring) -> Result<(), Error> {
    for request in [Request::Count, Request::Share] {
        job.exchange(&job.plan.hosts.user_nodes(), &request.request(trained.linked.key)).await?;
    }
    let request = Request::Survey { factors: job.global(trained).await?, scoring: Box::new(scoring) };
    job.exchange(&[lead(&job.plan.hosts)], &request.request(trained.linked.key)).await
}

/// Learns the ranker and measures the version; both go to the job's findings.
async fn learn(job: &mut Job<'_>, trained: &Trained) -> Result<(), Error> {
    let (key, hosts, lead) = (trained.linked.key, job.plan.hosts.user_nodes(), lead(&job.plan.hosts));
    survey(job, trained, Scoring::default()).await?;
    job.exchange(&hosts, &Request::Replay { items: trained.linked.items.clone() }.request(key)).await?;
    job.report(Phase::Weigh, trained.fit.epochs(), None);
    let answer = job.answers(&[lead], &Request::Learn.request(key)).await?.pop();
    let (_, Learned { scoring, crosswise, figures }) = answer.ok_or_else(|| unexpected(lead))?;
    job.exchange(&hosts, &Request::Adopt(Box::new(crosswise)).request(key)).await?;
    job.measure(trained).await?;
    job.findings.figures.extend(figures);
    job.findings.learned = wire::encode(&scoring);
    Ok(())
}
