//! Maps.

use bytes::Bytes;
use hyper::StatusCode;
use serde::Serialize;
use starling_client::{Context, Map};
use starling_core::causality::Refusal;
use starling_text::map::FieldJson;
use starling_text::{Text, parse_ttl};

use super::{Basis, CONTEXT_HEADER, KeyRequest, context_text};
use crate::error::HttpError;
use crate::message::{Request, Response, json, set_header};

#[derive(Serialize)]
struct MapJson {
    key: Text,
    fields: Vec<FieldJson>,
    context: String,
}

impl KeyRequest<'_> {
    pub(crate) async fn get_map(self) -> Result<Response, HttpError> {
        let reading = self.reading(self.read().coordinated()).await?;
        if !reading.is_map() && !reading.is_absent() {
            return Err(HttpError::bad_request(Refusal::NotAMap.to_string()));
        }
        let map = MapJson {
            key: Text::of(self.gateway.namespace.name(&self.key), false),
            fields: FieldJson::list(&reading.items(), false).unwrap_or_default(),
            context: context_text(reading.context()),
        };
        let mut response = json(StatusCode::OK, &map);
        set_header(&mut response, CONTEXT_HEADER, Some(map.context));
        Ok(response)
    }

    pub(crate) async fn put_field(
        self,
        request: &mut Request,
        bytes_max: usize,
    ) -> Result<Response, HttpError> {
        let value = request.read_body(bytes_max).await?;
        let (map, field) = self.map_and_field(request)?;
        let (ttl, put) = (self.query.parsed("ttl", parse_ttl)?, map.put(field, value));
        let put = if let Some(ttl) = ttl { put.ttl(ttl) } else { put };
        KeyRequest { deadline: self.deadline.restart(), ..self }.commit(put).await
    }

    pub(crate) async fn remove_field(self, request: &mut Request) -> Result<Response, HttpError> {
        let (map, field) = self.map_and_field(request)?;
        self.commit(map.remove(field)).await
    }

    fn map_and_field(&self, request: &Request) -> Result<(Map, Bytes), HttpError> {
        let missing = "the field is missing: add &field=NAME, or delete the whole map at /v1/value?key=KEY";
        let field = self.query.bytes("field").ok_or_else(|| HttpError::bad_request(missing))?;
        match self.basis(request)? {
            Basis::Current => Ok((self.client.map(&self.key), field)),
            Basis::Context(token) => {
                Ok((self.client.map_with(&Context::from_token(&self.key, token)), field))
            }
            Basis::Condition(_) | Basis::Present => {
                Err(HttpError::bad_request("a map edit cannot have a condition"))
            }
        }
    }
}
