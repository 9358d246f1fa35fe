//! Stores and removes the embeddings of items' texts.
//!
//! The leader computes them outside the log, so an item may have changed by the time that its embedding arrives. An
//! embedding is part of its item's record, and every write that changes the text drops it.

use crate::ApplyEffects;
use crate::items::state_machine::{ItemShard, to_item_state};
use crate::layout::key::RecordKind;
use crate::layout::record::{ItemRecord, encode};
use crate::state::view::Transaction;
use docent_placement::hash::fingerprint;
use docent_types::command::ItemOutcome;
use docent_types::text_encoder::{EncoderId, ItemEmbedding};
use docent_types::{ItemId, Result};

impl ItemShard {
    /// An item keeps the embedding that it already has, so a former leader's late command changes nothing.
    pub(crate) fn put_embeddings(
        &self,
        tx: &mut Transaction<'_>,
        embeddings: Vec<ItemEmbedding>,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        for ItemEmbedding { item_id, text_fingerprint, embedding } in embeddings {
            let Some(mut record) = self.item_record(tx, &item_id)? else { continue };
            let item = &mut record.item;
            let has_same_text = item.text_to_encode().is_some_and(|text| fingerprint(&text) == text_fingerprint);
            if has_same_text && item.needs_embedding(embedding.encoder) {
                item.text_embeddings.push(embedding);
                item.text_embeddings.sort_by_key(|embedding| embedding.encoder);
                self.rewrite_item(tx, &mut effects, record);
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    pub(crate) fn remove_embeddings(
        &self,
        tx: &mut Transaction<'_>,
        item_ids: Vec<ItemId>,
        kept: &[EncoderId],
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let mut effects = ApplyEffects::default();
        for item_id in item_ids {
            let Some(mut record) = self.item_record(tx, &item_id)? else { continue };
            let previous_count = record.item.text_embeddings.len();
            record.item.text_embeddings.retain(|embedding| kept.contains(&embedding.encoder));
            if record.item.text_embeddings.len() < previous_count {
                self.rewrite_item(tx, &mut effects, record);
            }
        }
        Ok((ItemOutcome::Done, effects))
    }

    fn rewrite_item(&self, tx: &mut Transaction<'_>, effects: &mut ApplyEffects, record: ItemRecord) {
        tx.put(self.key(RecordKind::Item, &record.item.item_id), encode(&record));
        effects.items_upserted.push(to_item_state(record));
    }
}
