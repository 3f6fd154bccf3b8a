//! TokenReview: authenticates a bearer token on behalf of the caller.

use serde_json::{Value, json};

use crate::authn::{api_audiences, authenticate};
use crate::context::Context;
use crate::flowcontrol::shares::client_of;
use crate::handlers::reviews::user_info;
use crate::protocol::status::Status;

/// Returns the `status` of a TokenReview.
pub(crate) async fn evaluate(context: &Context, spec: &Value) -> Result<Value, Status> {
    let token = spec["token"].as_str().unwrap_or_default();
    if token.is_empty() {
        return Err(Status::bad_request(
            "token is required for TokenReview in authentication",
        ));
    }
    let requested: Vec<String> = spec["audiences"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|audience| audience.as_str().map(str::to_owned))
        .collect();
    let wanted = if requested.is_empty() {
        api_audiences(&context.server).to_vec()
    } else {
        requested
    };
    let client = client_of(&context.identity);
    Ok(match authenticate(&context.server, token, &wanted, client).await? {
        Ok(accepted) => {
            for warning in accepted.warnings {
                context.warn(warning);
            }
            let mut status = json!({"authenticated": true, "user": user_info(&accepted.identity)});
            if !accepted.audiences.is_empty() {
                status["audiences"] = json!(accepted.audiences);
            }
            status
        }
        Err(refused) => json!({"user": {}, "error": refused.review()}),
    })
}
