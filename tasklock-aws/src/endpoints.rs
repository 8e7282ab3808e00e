//! How dual stack and FIPS combine with a custom endpoint.
//!
//! The AWS SDK sends no request to a custom endpoint while one of the two is on. They may be on for other programs, because
//! the AWS CLI ignores them there.

use std::env;

use crate::files::Files;

const FIPS: &str = "AWS_USE_FIPS_ENDPOINT";

impl Files {
    /// Returns whether a variable or the profile gives the service a custom endpoint. `service` is its name in a section
    /// `[services …]`.
    #[must_use]
    pub fn has_endpoint(&self, service: &str) -> bool {
        let is_set = |name: &str| env::var_os(name).is_some_and(|value| !value.is_empty());
        let in_variable = is_set("AWS_ENDPOINT_URL") || is_set(&format!("AWS_ENDPOINT_URL_{}", service.to_uppercase()));
        let of_service = self.setting("services").and_then(|name| self.profiles.services(name)?.get(service));
        let in_services = of_service.is_some_and(|settings| settings.contains("endpoint_url"));
        let in_profile = self.setting("endpoint_url").is_some_and(|url| !url.is_empty());
        let is_ignored = self.is_on("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "ignore_configured_endpoint_urls");
        (in_variable || in_services || in_profile) && !is_ignored
    }

    /// Returns whether STS or single sign-on has a custom endpoint. The SDK has one setting of dual stack for both.
    #[must_use]
    pub fn has_issuer_endpoint(&self) -> bool {
        self.has_endpoint("sts") || self.has_endpoint("sso")
    }

    /// Returns whether a variable or the profile turns on dual stack.
    #[must_use]
    pub fn wants_dual_stack(&self) -> bool {
        self.is_on("AWS_USE_DUALSTACK_ENDPOINT", "use_dualstack_endpoint")
    }

    /// Fails if FIPS is on. Call this for a custom endpoint, of which nobody can tell whether it complies.
    pub fn check_no_fips(&self) -> Result<(), String> {
        if !self.is_on(FIPS, "use_fips_endpoint") {
            return Ok(());
        }
        let setting = if env::var_os(FIPS).is_some() { FIPS } else { "`use_fips_endpoint` in the AWS profile" };
        Err(format!("{setting} is true, which excludes a custom endpoint: remove the endpoint, or set {FIPS}=false"))
    }

    fn is_on(&self, variable: &str, setting: &str) -> bool {
        let of_variable = env::var(variable).ok();
        of_variable.as_deref().or(self.setting(setting)).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}
