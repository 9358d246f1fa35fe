//! Sends batches of orders, and counts their lines.

use crate::import::sender::{BatchSender, ImportTarget, SendAttempt};
use docent_api::imports::ImportCounts;
use docent_client::GrpcClient;
use docent_ingest::batch::{BatchResult, RecordOutcome};
use docent_ingest::orders::count_order;
use docent_ingest::stream::EventOrOrder;
use docent_proto::v1;
use docent_types::{Error, ErrorKind};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// Stores, deletes or only counts orders, as its target says.
#[derive(Clone, Copy)]
pub struct OrderSender<'a> {
    pub target: ImportTarget<'a>,
    /// The lines of the orders that were neither rejected nor held back by the target's filter.
    pub line_counts: &'a Mutex<ImportCounts>,
}

impl ImportTarget<'_> {
    /// Stores orders, or asks what storing them would do. Returns a result for each.
    pub async fn ingest_orders(
        &self,
        node: usize,
        orders: Vec<v1::Order>,
        dry_run: bool,
    ) -> Result<v1::IngestOrdersResponse, Error> {
        let count = orders.len();
        let request = v1::IngestOrdersRequest { orders, dry_run };
        match self.cluster.call_idempotent_at(node, GrpcClient::ingest_orders, request).await {
            Ok(response) if response.results.len() == count => Ok(response),
            Ok(_) => Err(Error::new(ErrorKind::Internal, "the cluster has not returned a result for each order")),
            // A node gives no message for a method that it does not know.
            Err(error) if error.kind == ErrorKind::Unsupported && error.message.is_empty() => {
                let message = "a node is older than this program and cannot take its orders; upgrade all nodes first, \
                               or use the program of their release";
                Err(Error::new(ErrorKind::Unsupported, message))
            }
            Err(error) => Err(error),
        }
    }
}

impl OrderSender<'_> {
    /// A dry run or an undo treats the lines as events.
    async fn send_as_events(&self, attempt: SendAttempt, batch: &[v1::Order]) -> Result<BatchResult, Error> {
        let mut events = Vec::new();
        for order in batch {
            let lines = order.lines.iter().map(|line| (&line.event_id, &line.item_id));
            for (event_id, item_id) in
                lines.chain(order.refunds.iter().map(|refund| (&refund.event_id, &refund.item_id)))
            {
                let (user_id, event_id, item_id) = (order.user_id.clone(), event_id.clone(), item_id.clone());
                events.push(v1::Event { user_id, event_id, item_id, ..v1::Event::default() });
            }
        }
        let outcomes = self.target.send_batch(attempt, events.as_slice()).await?.outcomes;
        let accepted = outcomes.iter().filter(|outcome| matches!(outcome, RecordOutcome::Accepted)).count() as u64;
        self.line_counts.lock().add(ImportCounts {
            accepted,
            duplicate: events.len() as u64 - accepted,
            ..ImportCounts::default()
        });
        Ok(vec![RecordOutcome::Accepted; batch.len()].into())
    }
}

impl BatchSender<v1::Order> for OrderSender<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [v1::Order],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            let target = self.target;
            if let Some(changes) = target.changes {
                let unfiltered = OrderSender { target: ImportTarget { changes: None, ..target }, ..*self };
                return changes.send_changes::<v1::Order>(&unfiltered, attempt, batch).await;
            }
            if target.is_dry_run || target.is_undo {
                return self.send_as_events(attempt, batch).await;
            }
            let import = target.import_number().await;
            let mut orders: Vec<v1::Order> = batch.iter().map(|order| v1::Order { import, ..order.clone() }).collect();
            if let Some(lines) = target.lines {
                orders.iter_mut().for_each(|order| lines.mark_order(order));
            }
            let mut response = target.ingest_orders(attempt.node, orders, false).await?;
            // What is stored already may be the work of an attempt whose response was lost.
            for result in response.results.iter_mut().filter(|_| attempt.may_be_applied) {
                result.accepted_lines += std::mem::take(&mut result.duplicate_lines);
            }
            let mut counts = self.line_counts.lock();
            let outcomes =
                batch.iter().zip(response.results).map(|(order, result)| count_order(order, result, &mut counts));
            Ok(BatchResult {
                outcomes: outcomes.collect(),
                warnings: response.warnings.into_iter().map(|warning| (warning.message, warning.events)).collect(),
                ..BatchResult::default()
            })
        }
        .boxed()
    }
}

impl BatchSender<EventOrOrder> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [EventOrOrder],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            let mut events = Vec::new();
            let mut orders = Vec::new();
            for record in batch {
                match record {
                    EventOrOrder::Event(event) => events.push(event.clone()),
                    EventOrOrder::Order(order) => orders.push(order.clone()),
                }
            }
            let mut of_events = BatchResult::default();
            if !events.is_empty() {
                of_events = self.send_batch(attempt, events.as_slice()).await?;
            }
            let mut of_orders = BatchResult::default();
            if !orders.is_empty() {
                of_orders =
                    OrderSender { target: *self, line_counts: &Mutex::default() }.send_batch(attempt, &orders).await?;
            }
            let mut event_outcomes = of_events.outcomes.into_iter();
            let mut order_outcomes = of_orders.outcomes.into_iter();
            let outcomes = batch.iter().filter_map(|record| match record {
                EventOrOrder::Event(_) => event_outcomes.next(),
                EventOrOrder::Order(_) => order_outcomes.next(),
            });
            of_events.warnings.append(&mut of_orders.warnings);
            Ok(BatchResult { outcomes: outcomes.collect(), ..of_events })
        }
        .boxed()
    }
}
