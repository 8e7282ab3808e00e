//! Which replies of a service are permanent. After any other failure, the same request may succeed later.

/// These codes come with the status 400. STS also sends `InvalidIdentityToken` if it cannot fetch the keys of the token's issuer.
const TEMPORARY_CODES: [&str; 6] = [
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
    "RequestTimeout",
    "IDPCommunicationError",
    "InvalidIdentityToken",
];

/// `code` is that of the reply's error document, or empty.
#[must_use]
pub fn is_refusal(status: u16, code: &str) -> bool {
    match status {
        501 => true,
        // MinIO sends 499 for a request that it has cancelled.
        ..300 | 408 | 429 | 499.. => false,
        _ => !TEMPORARY_CODES.contains(&code),
    }
}
