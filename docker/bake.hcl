# Images for both architectures, with an SBOM and provenance:
#
#   IMAGE=registry.example/stele TAG=3.7.5_stele0.8.0 docker buildx bake -f docker/bake.hcl --push
variable "IMAGE" {
  default = "stele"
}

# <etcd's version>_stele<stele's version>. kubeadm replaces the underscore with a plus and
# reads the result as etcd's semantic version.
variable "TAG" {
  default = "latest"
}

variable "STELE_GIT_SHA" {
  default = "unknown"
}

target "stele" {
  context    = "."
  dockerfile = "docker/Dockerfile"
  tags       = distinct(["${IMAGE}:${TAG}", "${IMAGE}:latest"])
  args       = { STELE_GIT_SHA = STELE_GIT_SHA }
  platforms  = ["linux/amd64", "linux/arm64"]
  attest     = ["type=sbom", "type=provenance,mode=max"]
}

group "default" {
  targets = ["stele"]
}
