// Opens the page while its gateway is off. The gateway prepends `self.files`, the static files of its version. Only
// those are cached, all or none, and a gateway that answers always serves the page itself.

const { version, page, assets } = self.files;
const { scope } = self.registration;
const CACHE_PREFIX = `dcnr ${scope} `; // Gateways under several paths of one host share the cache storage.
const cacheName = CACHE_PREFIX + version;
const PATIENCE_MS = 4000; // A frozen gateway says nothing. The documented proxies skip one after 2 s.
const SERVER_ERROR = 500;

async function install() {
  const cache = await caches.open(cacheName);
  await cache.addAll([page, ...assets]);
  await self.skipWaiting();
}

async function deleteCaches({ except } = {}) {
  for (const name of await caches.keys()) {
    if (name.startsWith(CACHE_PREFIX) && name !== except) await caches.delete(name);
  }
}

// A gateway that was rolled back to a version without a service worker would never replace this one.
async function retireIfRolledBack(response) {
  if (!response?.ok || response.headers.has("DCNR-Pages-Version")) return;
  await deleteCaches();
  await self.registration.unregister();
}

async function openPage(event) {
  const fetching = fetch(event.request);
  const reply = fetching.catch(() => null);
  event.waitUntil(reply.then(retireIfRolledBack));
  const response = await Promise.race([reply, new Promise((giveUp) => setTimeout(giveUp, PATIENCE_MS))]);
  if (response && response.status < SERVER_ERROR) return response;
  return (await caches.match(page, { cacheName, ignoreVary: true })) ?? fetching;
}

const loadAsset = async (request) => (await caches.match(request, { cacheName, ignoreVary: true })) ?? fetch(request);

self.addEventListener("install", (event) => event.waitUntil(install()));
self.addEventListener("activate", (event) => event.waitUntil(deleteCaches({ except: cacheName })));
self.addEventListener("fetch", (event) => {
  const [address] = event.request.url.split(/[?#]/);
  if (event.request.mode === "navigate" && address === scope) event.respondWith(openPage(event));
  else if (assets.some((asset) => address === scope + asset)) event.respondWith(loadAsset(event.request));
});
