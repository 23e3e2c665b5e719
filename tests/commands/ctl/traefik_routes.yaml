# Settings that Traefik's etcd provider reads in another way than its file provider, unless they are converted.
x-router: &router
  service: back
  entryPoints: [web]
http:
  routers:
    secret: {<<: *router, rule: "Path(`/secret`)", tls: {}}
    no-domains: {<<: *router, rule: "Path(`/a`)", tls: {domains: []}}
    no-resolver: {<<: *router, rule: "Path(`/b`)", tls: {certResolver: null}}
    plain:
      <<: *router
      rule: Path(`/plain`)
      priority: 1_000
      middlewares: []
      tls:
    with.dots: {<<: *router, rule: "Path(`/c`)", priority: 010, service: sticky, tls: ~}
    ordered:
      <<: *router
      rule: Path(`/ordered`)
      priority: 0x10
      middlewares: [zip, type, allow, limit, head, strip, all, type, zip, limit, allow, head]
      tls:
        options: defaults
        domains: [{main: a.test}, {main: b.test}, {main: c.test}, {main: d.test}, {main: e.test},
          {main: f.test}, {main: g.test}, {main: h.test}, {main: i.test}, {main: j.test}, {main: k.test},
          {main: l.test, sans: [m.test, n.test]}]
  middlewares:
    zip: {compress: {}}
    type: {contentType: {}}
    allow: {ipAllowList: {sourceRange: [127.0.0.1/32], ipStrategy: {}}}
    limit: {rateLimit: {average: 1e2, period: 1.0}}
    all: {chain: {middlewares: [zip, type]}}
    strip: {stripPrefix: {prefixes: [/a, /b, /c, /d, /e, /f, /g, /h, /i, /j, /k]}}
    head:
      headers:
        frameDeny: True
        customResponseHeaders: {Server: "", X-Null: null, X-Float: 1.10, X-Text: "1.10", X-Flag: TRUE, X-Yes: yes}
    bare: {plugin: {example: {}}}
    nested: {plugin: {example: {options: {}, names: [], rules: [{path: /a}, {path: /b}]}}}
  services:
    back: {loadBalancer: {servers: [{url: "http://127.0.0.1:1"}], sticky: {}}}
    sticky: {loadBalancer: {servers: [], sticky: {cookie: {}}, serversTransport: usual}}
    mixed: {weighted: {services: [{name: back}], healthCheck: {}, sticky: {cookie: {}}}}
    mirrored: {mirroring: {service: back, healthCheck: {}}}
    hashed: {highestRandomWeight: {services: [{name: back}], healthCheck: {}}}
  serversTransports:
    usual: {}
tcp:
  routers:
    secret: {rule: "HostSNI(`tcp.test`)", entryPoints: [web], service: back, tls: {}}
  services:
    back: {loadBalancer: {servers: [{address: "127.0.0.1:1"}], proxyProtocol: {}}}
    mixed: {weighted: {services: [{name: back}], healthCheck: {}}}
  serversTransports:
    proxied: {proxyProtocol: {}, tls: {}}
tls:
  options:
    defaults: {}
