{{- include "heddle.objects" (list . (.Files.Get "base/namespace.yaml")) }}
