// Runs `oidc-provider` on a loopback port, for tests/cases/security/sign_in/certified.rs.
//
//   node server.js PORT
//
// It has no login form: the user that the test has chosen signs in, and consents to everything. The test controls it by
// GET requests below /test/.

const { AsyncLocalStorage } = require("node:async_hooks");
const { generateKeyPairSync, randomUUID } = require("node:crypto");
const { createServer } = require("node:http");

const { Provider } = require("oidc-provider");

const port = Number(process.argv[2]);
const issuer = `http://127.0.0.1:${port}`;
/** Its special characters must be form-encoded, also in an `Authorization` header. */
const SECRET = "s3cret+/%:&=";
const GROUPS = ["shop"];

/** @type {AsyncLocalStorage<string>} The method by which the current request would send a secret. */
const secretMethod = new AsyncLocalStorage();
let user = "carol";
let failsNextRefresh = false;
/** @type {Set<string>} */
const disabledUsers = new Set();
/** The first key signs. The second is published in advance, so that all nodes know it before its first use. */
let keys = [newKey(), newKey()];

function newKey() {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  return { ...privateKey.export({ format: "jwk" }), kid: randomUUID() };
}

/**
 * Only the address of `mallory` is unverified.
 * @param {string} name
 */
function claimsOf(name) {
  return { email: `${name}@example.org`, email_verified: name !== "mallory", groups: GROUPS };
}

/** @returns {import("oidc-provider").Configuration} */
function configuration() {
  const grants = ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"];
  /** @type {import("oidc-provider").AllClientMetadata} */
  const client = {
    application_type: "native",
    grant_types: [...grants, "client_credentials"],
    redirect_uris: ["http://127.0.0.1/callback", "http://127.0.0.1/login/callback"],
    id_token_signed_response_alg: "ES256",
  };
  return {
    clients: [
      { ...client, client_id: "public", token_endpoint_auth_method: "none", grant_types: grants },
      { ...client, client_id: "basic", token_endpoint_auth_method: "client_secret_basic", client_secret: SECRET },
      { ...client, client_id: "post", token_endpoint_auth_method: "client_secret_post", client_secret: SECRET },
    ],
    jwks: { keys },
    cookies: { keys: ["test"] },
    claims: { email: ["email", "email_verified", "groups"] },
    conformIdTokenClaims: false,
    rotateRefreshToken: true,
    findAccount: (context, sub) => {
      if (failsNextRefresh && context.oidc.params?.grant_type === "refresh_token") {
        failsNextRefresh = false;
        throw new Error("the user store is unavailable");
      }
      return disabledUsers.has(sub) ? undefined : { accountId: sub, claims: () => ({ sub, ...claimsOf(sub) }) };
    },
    extraTokenClaims: (_, token) => claimsOf("accountId" in token ? token.accountId : "console"),
    extraParams: ["audience"],
    features: {
      devInteractions: { enabled: false },
      deviceFlow: { enabled: true },
      clientCredentials: { enabled: true },
      // As at Auth0, a user's access token is a JWT only if the request has an `audience`.
      resourceIndicators: {
        defaultResource: ({ oidc: { params } }) =>
          /** @type {string} */ (params?.grant_type === "client_credentials" ? "urn:kafka" : params?.audience),
        useGrantedResource: () => true,
        getResourceServerInfo: () => ({ scope: "email", accessTokenFormat: "jwt", jwt: { sign: { alg: "ES256" } } }),
      },
    },
  };
}

/**
 * Finishes the login and the consent that the provider asks for.
 * @param {InstanceType<typeof Provider>} provider
 * @param {import("node:http").IncomingMessage} request
 * @param {import("node:http").ServerResponse} response
 */
async function approve(provider, request, response) {
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId: user, clientId: String(params.client_id) });
  grant.addOIDCScope(String(params.scope));
  if (params.resource) grant.addResourceScope(String(params.resource), "email");
  const result = { login: { accountId: user }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

function main() {
  // The keys of a provider are fixed, so a new key needs a new provider. All of them share their codes and tokens.
  const adapter = require(require.resolve("oidc-provider/lib/adapters/memory_adapter.js")).createMemoryAdapter();
  function newProvider() {
    const provider = new Provider(issuer, { ...configuration(), adapter });
    // The library takes a secret by either method. This server accepts only the registered one, as a provider may.
    /** @param {string} secret */
    provider.Client.prototype.compareClientSecret = function (secret) {
      return secret === SECRET && secretMethod.getStore() === this.tokenEndpointAuthMethod;
    };
    return provider;
  }
  let provider = newProvider();

  createServer((request, response) => {
    const [, area, action, name] = (request.url ?? "").split("/");
    if (area === "interaction") return void approve(provider, request, response);
    if (area !== "test") {
      const method = request.headers.authorization ? "client_secret_basic" : "client_secret_post";
      return void secretMethod.run(method, () => provider.callback()(request, response));
    }

    if (action === "choose") user = name;
    if (action === "disable") disabledUsers.add(name);
    if (action === "fail-next-refresh") failsNextRefresh = true;
    if (action === "withdraw-key") {
      keys = [keys[1], newKey()];
      provider = newProvider();
    }
    response.end();
  }).listen(port, "127.0.0.1");
}

main();
