//! The two APIs of `make demo`: a shop with new orders, and a ledger that books them. Like real APIs, one of them asks
//! for a pause, and the other one loses an answer. Prints their addresses, and then a line for each request.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tidemill_test_servers::api::{Api, Reaction, Received, form};

const PAGES: u64 = 3;
const ORDERS_PER_PAGE: u64 = 4;
/// The request to the shop that is answered with a pause: the first one for the second page.
const PAUSED_REQUEST: usize = 1;
/// The booking whose answer gets lost.
const LOST_BOOKING: usize = 5;
/// The token that the ledger issues.
const TOKEN: &str = "demo-token";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let secret = std::env::var("DEMO_SECRET").context("DEMO_SECRET must be the client's secret")?;
    let ledger = Ledger {
        secret,
        keys: Mutex::default(),
    };
    let shop = Api::start(orders).await?;
    let ledger = Api::start(move |_, request| ledger.answer(request)).await?;
    println!("shop {}\nledger {}", shop.url, ledger.url);
    std::future::pending().await
}

/// Returns a page of new orders.
fn orders(number: usize, request: &Received) -> Reaction {
    let page = request.path.split_once("page=");
    let page = page.map_or(1, |(_, page)| page.parse().unwrap_or(PAGES));
    if number == PAUSED_REQUEST {
        show("shop", request, "429: come back in a second");
        return Reaction::Answer {
            status: 429,
            headers: vec![("retry-after", "1".to_owned())],
            body: json!({}),
        };
    }
    show("shop", request, &format!("{ORDERS_PER_PAGE} orders"));
    let first = (page - 1) * ORDERS_PER_PAGE + 1;
    let orders = first..first + ORDERS_PER_PAGE;
    let orders: Vec<Value> = orders
        .map(|id| json!({ "id": id, "lines": [{ "price": id }, { "price": 10 }] }))
        .collect();
    let next = (page < PAGES).then(|| format!("/orders?page={}", page + 1));
    Reaction::ok(json!({ "orders": orders, "next": next }))
}

/// An API that issues its own tokens (OAuth), and recognises repeated requests by their idempotency key.
struct Ledger {
    /// The secret of the client that may get tokens.
    secret: String,
    /// The keys of all bookings.
    keys: Mutex<BTreeSet<String>>,
}

impl Ledger {
    fn answer(&self, request: &Received) -> Reaction {
        if request.path == "/token" {
            if form(&request.body).get("client_secret") != Some(&self.secret) {
                show("ledger", request, "401: wrong secret");
                return Reaction::status(401, json!({ "error": "invalid_client" }));
            }
            show("ledger", request, "a token for one hour");
            return Reaction::ok(json!({ "access_token": TOKEN, "expires_in": 3_600 }));
        }
        let authorization = request.headers.get("authorization");
        if authorization.and_then(|value| value.strip_prefix("Bearer ")) != Some(TOKEN) {
            show("ledger", request, "401: wrong token");
            return Reaction::status(401, json!({}));
        }
        let Some(key) = request.headers.get("idempotency-key") else {
            show("ledger", request, "hello");
            return Reaction::ok(json!({}));
        };
        let order = request.json()["order"].clone();
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        if !keys.insert(key.clone()) {
            let result = format!("order {order} again: already booked");
            show("ledger", request, &result);
        } else if keys.len() == LOST_BOOKING {
            let result = format!("order {order} booked, but the answer is lost");
            show("ledger", request, &result);
            return Reaction::Drop;
        } else {
            show("ledger", request, &format!("order {order} booked"));
        }
        Reaction::status(201, json!({ "order": order, "status": "booked" }))
    }
}

fn show(api: &str, request: &Received, result: &str) {
    let Received { method, path, .. } = request;
    println!("{api}: {method} {path} -> {result}");
}
