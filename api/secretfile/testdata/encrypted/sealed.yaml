---
apiVersion: bitnami.com/v1alpha1
kind: SealedSecret
metadata:
  creationTimestamp: null
  name: db
  namespace: ml
spec:
  encryptedData:
    DB_PASSWORD: AQAuQ2nDVFRMLi0nGND4ENsq1hABtsYnbar090nQ00L6DvM/zsZhmwHgjulLq5gzbiIQy5Irx7wFx07qrBKFt1/IH625BH2KR5SVty2tBauixDIKO51720YhgIHUr5xA8LI6MK/vC1Tsv2I5wn7eT8dZ5gndmqmOOqfXChwpn9npoe65ODYxiRnsfLEk6i8twNQ/h4ptAsffqk5O3KERu669ekwCSbRwIoDs9hbw6BST85pEyZxaB+2E8KC6LN2lF3KiIE3k9SNG//pdiY+XLvz9bE1TiR0WKsklcuEU2iLn8tcdnWawDK9S0Lm2wOCZFsEvLIKJsbaKaDcjSJPQtseK0mW/l4WOYMrlKtnvNqL8xBvdpO7SIA==
  template:
    metadata:
      creationTimestamp: null
      name: db
      namespace: ml
