//! Compiles the KMS plugin API with protox, so that no protoc is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (root, file) = ("../../../../proto", "kms/v2/api.proto");
    println!("cargo:rerun-if-changed={root}/{file}");
    let descriptors = protox::compile([file], [root])?;
    tonic_prost_build::configure().btree_map(".").compile_fds(descriptors)?;
    Ok(())
}
