prefix: /app/
keys:
  color: blue
  db/port: "5432"
  logo: {base64: iVBORw0K}
  motd: |
    grüß
    dich
  "null": "null"
  "odd\x7f": "&a\u2028${b}"
  "~": "~"
base64_keys:
  /w==: |+
    end

...
