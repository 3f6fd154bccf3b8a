apiVersion: caixa.engenho.io/v1alpha1
kind: Aplicacao
metadata: {name: shop}
spec:
  membros: [{caixa: web}, {caixa: catalog}, {caixa: cart}, {caixa: payment, versao: ^2}]
  contratos:
    - {de: web, para: catalog, endpoint: "/products/:id"}
    - {de: web, para: cart, endpoint: /checkout}
    - {de: cart, para: catalog, endpoint: "/products/:id"}
    - {de: cart, para: payment, endpoint: /charge}
  politicas:
    timeout: 2s
    retries: 2
    circuitBreaker: {maxFailures: 5, window: 10s}
    rateLimit: 100/s
  entrada: {host: shop.example.org, para: web}
---
# The cart starts after the payment service, and restarts whenever that does.
apiVersion: caixa.engenho.io/v1alpha1
kind: Supervisor
metadata: {name: checkout}
spec:
  estrategia: RestForOne
  children: [{caixa: payment}, {caixa: cart}]
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Servico
metadata: {name: web}
spec:
  image: localhost/shop:1
  args: [web, "catalog:8080/products/1", "cart:8080/checkout"]
  replicas: 2
  disruptionBudget: {maxUnavailable: 1}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Servico
metadata: {name: catalog}
spec:
  image: localhost/catalog:1
  runtimeClassName: wasi
  limits: {memory: 32Mi, fuel: 1000000, wallClock: 1s}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Servico
metadata: {name: cart}
spec:
  image: localhost/shop:1
  args: [cart, "catalog:8080/products/1", "payment:8080/charge"]
  template: {spec: {terminationGracePeriodSeconds: 1}}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Servico
metadata: {name: payment}
spec:
  versao: 2.1.0
  image: localhost/shop:1
  args: [payment]
  template: {spec: {terminationGracePeriodSeconds: 1}}
