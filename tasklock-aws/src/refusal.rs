//! Which replies of a service are permanent. After any other failure, the same request may succeed later.

/// Error codes that are transient despite their status 400. `InvalidIdentityToken` is listed because STS also sends it
/// if it cannot fetch the keys of the token's issuer.
const TEMPORARY_CODES: [&str; 6] = [
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
    "RequestTimeout",
    "IDPCommunicationError",
    "InvalidIdentityToken",
];

/// Returns whether a reply is a permanent error. `code` is the code in its error document, or empty.
#[must_use]
pub fn is_refusal(status: u16, code: &str) -> bool {
    match status {
        501 => true,
        // MinIO sends 499 for a request that it has cancelled.
        ..300 | 408 | 429 | 499.. => false,
        _ => !TEMPORARY_CODES.contains(&code),
    }
}
