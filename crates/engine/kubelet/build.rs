//! Compiles the device plugin, DRA and pod resources gRPC APIs with protox, so that no protoc is needed.

/// Messages of an Allocate response. They derive serde traits because they are stored in pod checkpoints.
const CHECKPOINTED: [&str; 4] = ["ContainerAllocateResponse", "Mount", "DeviceSpec", "CdiDevice"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = "../../../proto";
    let files = [
        "deviceplugin/v1beta1/api.proto",
        "dra-health/v1alpha1/api.proto",
        "dra/v1/api.proto",
        "dra/v1beta1/api.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={root}/{file}");
    }
    let descriptors = protox::compile(files, [root])?;
    let mut builder = tonic_prost_build::configure().btree_map(".");
    for message in CHECKPOINTED {
        let derives = "#[derive(serde::Serialize, serde::Deserialize)]";
        builder = builder.type_attribute(format!(".v1beta1.{message}"), derives);
    }
    builder.compile_fds(descriptors)?;

    // The pod resources package is named just `v1`, so it gets its own output directory.
    let file = "podresources/v1/api.proto";
    println!("cargo:rerun-if-changed={root}/{file}");
    let out = std::path::Path::new(&std::env::var("OUT_DIR")?).join("podresources");
    std::fs::create_dir_all(&out)?;
    tonic_prost_build::configure()
        .out_dir(out)
        .compile_fds(protox::compile([file], [root])?)?;
    Ok(())
}
