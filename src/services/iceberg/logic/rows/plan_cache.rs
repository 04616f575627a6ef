//! The schemas that a converter has received, and their plans.
//!
//! The least recently used schema is evicted, so adding a record's key schema never evicts its value schema. Plans can be rebuilt at any time.

use std::collections::BTreeMap;

use dohle_registry_formats::ValueError;
use dohle_registry_formats::typed::Decoder;

use crate::rows::declaration::Declaration;
use crate::rows::plan::{Part, Plan, Stop};
use crate::rows::schema_source::SchemaSource;
use crate::rows::{Outcome, SchemaId, SchemaLookup};

const MAX_SCHEMAS: usize = 256;
const MAX_PLANS: usize = 256;
const MAX_SELECTOR_BYTES: usize = 4 << 20;
/// Not valid as message indexes.
const UNFRAMED: &[u8] = &[0xff];

#[derive(Default)]
pub(crate) struct PlanCache {
    /// Each with the value of `clock` at its last use.
    schemas: BTreeMap<SchemaId, (SchemaLookup, u64)>,
    clock: u64,
    plans: Vec<Cached>,
}

struct Cached {
    /// Absent for an embedded schema.
    id: Option<SchemaId>,
    /// Protobuf's message indexes, `UNFRAMED`, or the text of an embedded schema.
    selector: Vec<u8>,
    part: Part,
    plan: Result<Plan, ValueError>,
}

impl PlanCache {
    pub(crate) fn add_schema(&mut self, id: SchemaId, lookup: SchemaLookup) {
        self.clock += 1;
        self.schemas.insert(id, (lookup, self.clock));
        self.plans.retain(|cached| cached.id != Some(id));
        if self.schemas.len() > MAX_SCHEMAS
            && let Some((&oldest, _)) = self.schemas.iter().min_by_key(|(_, (_, used))| *used)
        {
            self.schemas.remove(&oldest);
            self.plans.retain(|cached| cached.id != Some(oldest));
        }
    }

    /// The plan for a key or value, and the payload to decode.
    pub(crate) fn plan<'a>(
        &mut self,
        source: SchemaSource<'a>,
        part: Part,
    ) -> Result<(&mut Plan, &'a [u8]), Stop> {
        let (id, framed, payload) = match source {
            SchemaSource::Id(framed) => (framed.id, Some(framed), framed.payload),
            SchemaSource::Latest { id, payload } => (id, None, payload),
            SchemaSource::Embedded { schema, payload } => {
                let parse = || Ok((Decoder::for_connect(schema)?, Declaration::embedded(schema)));
                return Ok((
                    find_or_add(&mut self.plans, None, schema.as_bytes(), part, &parse)?,
                    payload,
                ));
            }
        };
        let Some((lookup, used)) = self.schemas.get_mut(&id) else {
            return Err(Stop::Return(Outcome::NeedsSchema(id)));
        };
        self.clock += 1;
        *used = self.clock;
        let schema = match &*lookup {
            SchemaLookup::Found(schema) => schema,
            SchemaLookup::Unknown => {
                return Err(Stop::Undecodable(
                    "the schema is not in the registry".to_owned(),
                ));
            }
            SchemaLookup::Invalid(cause) => {
                return Err(Stop::Undecodable(format!("the schema is invalid: {cause}")));
            }
        };
        let (selector, payload) = match &framed {
            Some(framed) => Decoder::split(schema, framed)?,
            None => (UNFRAMED, payload),
        };
        let plan = find_or_add(&mut self.plans, Some(id), selector, part, &|| {
            let decoder = match framed {
                Some(_) => Decoder::new(schema, selector)?,
                None => Decoder::for_unframed(schema)?,
            };
            Ok((decoder, Declaration::registered(schema)))
        })?;
        Ok((plan, payload))
    }
}

fn find_or_add<'p>(
    plans: &'p mut Vec<Cached>,
    id: Option<SchemaId>,
    selector: &[u8],
    part: Part,
    parse: &dyn Fn() -> Result<(Decoder, Declaration), ValueError>,
) -> Result<&'p mut Plan, Stop> {
    let found = plans
        .iter()
        .rposition(|cached| cached.id == id && cached.part == part && cached.selector == selector);
    let index = found.unwrap_or_else(|| {
        let bytes: usize = plans.iter().map(|cached| cached.selector.len()).sum();
        if plans.len() >= MAX_PLANS || bytes > MAX_SELECTOR_BYTES {
            plans.clear();
        }
        plans.push(Cached {
            id,
            selector: selector.to_vec(),
            part,
            plan: parse().map(|(decoder, declaration)| Plan::new(decoder, declaration, part)),
        });
        plans.len() - 1
    });
    #[expect(clippy::indexing_slicing, reason = "the plan was just found or added")]
    let cached = &mut plans[index];
    cached.plan.as_mut().map_err(|error| error.clone().into())
}
